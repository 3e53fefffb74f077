package peers

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/transport"
)

// A call to a silent peer first waits recheckWait for a probe, so that a peer that has just
// returned need not wait for the next round. Only one call in recheckEvery does.
const (
	recheckWait  = 20 * time.Millisecond
	recheckEvery = 100 * time.Millisecond
)

var errOtherNode = errors.New("another node has that address")

// patience returns the number of rounds without an answer after which a peer is silent. It leaves
// time to find a detour.
func (n *Network) patience() int { return max(int(n.cfg.CallTimeout/2/probeInterval), brokenAfter+2) }

// abandonSilentLocked gives the calls in flight to silent peers one more round.
func (n *Network) abandonSilentLocked() {
	p := n.prober
	routes := maps.Clone(*p.routes.Load())
	for node, l := range p.mu.links {
		if rt := routes[node]; rt != nil && rt.via == 0 && l.silent(n.patience()) {
			routes[node] = rt.silence(probeInterval)
		}
	}
	p.routes.Store(&routes)
}

// silence abandons the calls on a route after a delay, and returns the silent route that replaces it.
func (rt *route) silence(delay time.Duration) *route {
	time.AfterFunc(delay, rt.abandon)
	next := newRoute(rt.via)
	next.silent.Store(true)
	return next
}

// noteFailure keeps the reason why a direct probe failed, unless it only ran out of time.
func (n *Network) noteFailure(ctx context.Context, along path, err error) {
	p := n.prober
	p.mu.Lock()
	defer p.mu.Unlock()
	if l := p.mu.links[along.to]; l != nil && along.via == 0 && ctx.Err() == nil {
		l.failure = err
		if errors.Is(err, errOtherNode) {
			l.displaced = true
			n.publishLocked()
		}
	}
}

// refuseSilent returns an error if a peer is silent. It matches backoff.ErrSilent and
// transport.ErrUnreachable.
func (n *Network) refuseSilent(ctx context.Context, to raftlog.NodeID) error {
	p := n.prober
	if rt := p.route(to); rt == nil || !rt.silent.Load() {
		return nil
	}
	if p.recheckDue(to) {
		ctx, cancel := clock.CancelAfter(ctx, recheckWait)
		n.probe(ctx, path{to: to})
		cancel()
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if l := p.mu.links[to]; l != nil && l.silent(n.patience()) {
		return silentError(n.describeLocked(to))
	}
	return nil
}

func (p *prober) recheckDue(to raftlog.NodeID) bool {
	now := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.mu.links[to]
	due := l != nil && now.Sub(l.checked) >= recheckEvery
	if due {
		l.checked = now
	}
	return due
}

// describeLocked names a peer that does not answer, its address and the reason, if known.
func (n *Network) describeLocked(node raftlog.NodeID) string {
	peer, _ := n.roster.Load().peer(node)
	text := fmt.Sprintf("%s does not answer at %s", peer.Name, peer.Addr)
	if err := n.prober.mu.links[node].failure; err != nil {
		text += ": " + err.Error()
	}
	return text
}

type silentError string

func (e silentError) Error() string { return backoff.ErrSilent.Error() + ": " + string(e) }

func (e silentError) Is(target error) bool {
	return target == backoff.ErrSilent || target == transport.ErrUnreachable
}

// Unreached describes the members to which no path works although the metadata do not list them as
// down. all reports whether no path to any member works.
func (n *Network) Unreached() (problems []string, all bool) {
	p := n.prober
	p.mu.Lock()
	defer p.mu.Unlock()
	all = len(p.mu.links) > 0
	for _, node := range slices.Sorted(maps.Keys(p.mu.links)) {
		l := p.mu.links[node]
		// A member that has never answered gets the time to find a detour, and no more.
		unreached := l.silent(n.patience()) || (!l.seen && l.via == 0 && l.missed >= entranceRounds)
		all = all && unreached
		if unreached && !l.down {
			problems = append(problems, n.describeLocked(node))
		}
	}
	return problems, all
}
