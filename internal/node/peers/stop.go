package peers

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/internal/network/quiet"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/transport"
)

// A stopped node's address may vanish, as a pod's does. Nothing then refuses connections, and every caller
// would wait for its timeout. A member therefore announces its stop. It cannot dial clients, so each node keeps
// a long poll, called a watch, at every member that it reaches directly. The announcement is the response.
// The watcher confirms it with another watch, and treats the member as silent until it answers a probe again.

const (
	// watchTime is how long a member that does not stop holds a watch.
	watchTime = 10 * time.Second
	// stopGrace is how long a member waits for its watchers to confirm, and they for its last responses.
	stopGrace = 50 * time.Millisecond
)

var errStopped = errors.New("it has stopped")

// The watcher's side.

// watch waits for a peer to announce its stop, unless another goroutine does. It returns after any error,
// or once the node has the depth Deep, and the next successful probe calls it again.
func (n *Network) watch(ctx context.Context, to raftlog.NodeID) {
	if !n.prober.setWatched(to, true) {
		return
	}
	defer n.prober.setWatched(to, false)

	var response []byte
	for len(response) == 0 {
		var err error
		switch n.Quiet.Depth() {
		case quiet.Awake:
			response, err = n.callWatch(ctx, to, nil, watchTime+probeTimeout)
		case quiet.Light:
			response, err = n.holdWatch(ctx, to)
		case quiet.Deep:
			return
		}
		if err != nil {
			return
		}
	}

	// Another node may have taken the address.
	if reply, err := decodeProbeReply(response); err == nil && reply.node == to {
		n.noteStop(to)
		_, _ = n.callWatch(ctx, to, nil, stopGrace) // the confirmation only lets the peer close sooner
	}
}

// holdWatch makes a held watch. Unless that announces a stop, it then probes the peer, whose disk may have ended it.
func (n *Network) holdWatch(ctx context.Context, to raftlog.NodeID) ([]byte, error) {
	response, err := n.callWatch(ctx, to, []byte(heldWatch), quiet.HoldFor+probeTimeout)
	if err == nil && len(response) == 0 && !n.probe(ctx, path{to: to}) {
		return nil, transport.ErrUnreachable
	}
	return response, err
}

func (n *Network) callWatch(ctx context.Context, to raftlog.NodeID, req []byte, timeout time.Duration) ([]byte, error) {
	addr, ok := n.Addr(to)
	if !ok {
		return nil, transport.ErrUnreachable
	}

	ctx, cancel := clock.CancelAfter(ctx, timeout)
	defer cancel()
	return n.Transport.Call(netaddr.AllowCall(ctx, timeout), addr, watchMethod, req)
}

// setWatched sets link.watched, and reports whether that has changed it.
func (p *prober) setWatched(node raftlog.NodeID, watched bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.mu.links[node]
	if l == nil || l.watched == watched {
		return false
	}
	l.watched = watched
	return true
}

// HasStopped reports whether a member has announced its stop, and has answered no later probe.
func (n *Network) HasStopped(node raftlog.NodeID) bool {
	p := n.prober
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.mu.links[node]
	return l != nil && l.stopped
}

// stopsOf returns how often a peer has announced its stop.
func (p *prober) stopsOf(node raftlog.NodeID) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	if l := p.mu.links[node]; l != nil {
		return l.stops
	}
	return 0
}

// noteStop makes a peer silent, and soon abandons the calls in flight to it.
func (n *Network) noteStop(node raftlog.NodeID) {
	p := n.prober
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.mu.links[node]
	if l == nil {
		return
	}

	l.stopped = true
	l.stops++
	l.failure = errStopped

	routes := maps.Clone(*p.routes.Load())
	routes[node] = routes[node].silence(stopGrace)
	p.routes.Store(&routes)
}

// The member's side.

// watchers holds the peers that must learn of this node's stop. It has at most one entry per call in progress.
type watchers struct {
	stopping chan struct{} // closed by AnnounceClose
	impaired notify.Signal // in each round in which this node's disk is full or failing

	mu      sync.Mutex
	waiting map[uint64]bool // by node ID
	changed notify.Signal
}

func (w *watchers) add(node uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.waiting[node] = true
}

func (w *watchers) remove(node uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.waiting, node)
	w.changed.Broadcast()
}

// answerWatch returns the response to a watch: when this node stops, or else after watchTime. A held
// watch lasts longer, unless this node's disk is impaired.
func (n *Network) answerWatch(ctx context.Context, q request) ([]byte, error) {
	w := &n.watchers
	announcement := probeReply{node: n.roster.Load().self}
	if notify.Closed(w.stopping) {
		w.remove(q.from.Node) // this call is its confirmation
		return announcement.encode(), nil
	}

	wait := watchTime
	var impaired <-chan struct{}
	if string(q.body) == heldWatch {
		wait = quiet.HoldFor
		impaired = w.impaired.Wait()
	}
	timer := time.NewTimer(wait)
	defer timer.Stop()

	w.add(q.from.Node)
	select {
	case <-w.stopping:
	case <-impaired:
	case <-timer.C:
	case <-ctx.Done():
	}
	if ctx.Err() == nil && notify.Closed(w.stopping) {
		return announcement.encode(), nil
	}
	w.remove(q.from.Node)
	return nil, nil
}

// AnnounceClose tells the clients and the other members to send this node no more calls. It waits up to
// 50 ms for them to confirm, because Close discards unsent responses. Call it once, just before Close.
func (n *Network) AnnounceClose() {
	w := &n.watchers
	close(w.stopping)

	limit := time.NewTimer(stopGrace)
	defer limit.Stop()
	for {
		w.mu.Lock()
		confirmed := len(w.waiting) == 0
		changed := w.changed.Wait()
		w.mu.Unlock()
		if confirmed {
			return
		}

		select {
		case <-changed:
		case <-limit.C:
			return
		}
	}
}
