package peers

import (
	"context"
	"errors"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/internal/network/quiet"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/transport"
)

// A quiet client starts no rounds of probes. Its links count rounds rather than time, so they keep their state, and its
// calls take the paths that last worked. A call that is late or fails wakes the client, and the rounds go on.
//
// At the depth Light, the client must also notice a failure while it makes no calls. It is therefore quiet only while it
// has a watch at every member that is not down. A connection that breaks ends its watch, and the transport reports one
// that falls silent.

// The client's side.

// QuietMode implements quiet.Holder.
func (n *Network) QuietMode() *quiet.Mode { return n.Quiet }

// QuietMode implements quiet.Holder.
func (c *Client) QuietMode() *quiet.Mode { return c.net.Quiet }

// beginCall tells the client's mode about a call of a component. The caller must pass its result to end.
func (n *Network) beginCall(ctx context.Context) (end func(error)) {
	// Only the caller of a long poll knows whether that has failed.
	if n.Quiet == nil || netaddr.MarksOf(ctx).LongPoll {
		return func(error) {}
	}

	returned := n.Quiet.Begin()
	return func(err error) {
		if late := returned(); castsDoubt(err, ctx.Err() != nil, late) {
			n.Quiet.Doubt()
		}
	}
}

// castsDoubt reports whether a call's error may come from a dead member or path. A caller that gives up before the call
// is late has learned nothing, because its first timeout may be shorter than the round trip.
func castsDoubt(err error, gaveUp, late bool) bool {
	if _, responded := errors.AsType[*transport.RemoteError](err); responded || err == nil {
		return false
	}
	return late || !gaveUp
}

// mayRest reports whether a client would learn of any change in its links without probes.
func (ls links) mayRest(patience int) bool {
	for _, l := range ls {
		// The metadata will tell when such a member is back.
		if l.down && l.silent(patience) {
			continue
		}

		// A member with a bad disk may be behind without knowing it, which only short polls find out.
		if !l.watched || l.via != 0 || l.missed > 0 || l.disk != metastore.NotImpaired {
			return false
		}
	}
	return true
}

// roundIsDue reports whether the node is awake. It first wakes a client that needs probes. Call it between two rounds.
func (n *Network) roundIsDue() bool {
	p := n.prober
	p.mu.Lock()
	needsProbes := n.Quiet.IsLight() && !p.mu.links.mayRest(n.patience())
	p.mu.Unlock()

	if needsProbes {
		n.Quiet.Doubt()
	}
	return !n.Quiet.Quiet()
}

// NoteOverdue handles a member at an address that has missed its ping. It is for quiet.NewLight.
func (n *Network) NoteOverdue(addr string) {
	r := n.roster.Load()
	if r == nil {
		return
	}
	node := r.nodeAt(addr)

	p := n.prober
	p.mu.Lock()
	defer p.mu.Unlock()
	l := p.mu.links[node]
	if l == nil {
		return
	}

	// The silence has lasted for as many rounds, so the member counts as silent no later than with probes.
	if n.Quiet.Quiet() {
		l.missed = max(l.missed, brokenAfter)
	}
	n.Quiet.Doubt()
	p.route(node).endHeldCalls()
}

// whileHeld calls cancel if ctx is that of a held call, and the route's held calls must end. The caller must call stop.
func (rt *route) whileHeld(ctx context.Context, cancel func()) (stop func() bool) {
	if !netaddr.MarksOf(ctx).Held {
		return func() bool { return false }
	}

	rt.held.Lock()
	defer rt.held.Unlock()
	if rt.held.ctx == nil {
		rt.held.ctx, rt.held.end = context.WithCancel(context.Background())
	}
	return context.AfterFunc(rt.held.ctx, cancel)
}

// endHeldCalls interrupts the held calls on a route, so that their callers go on with short polls.
func (rt *route) endHeldCalls() {
	rt.held.Lock()
	defer rt.held.Unlock()
	if rt.held.ctx != nil {
		rt.held.end()
		rt.held.ctx = nil
	}
}

// The member's side.

// noteQuietClient counts a client that calls on a quiet connection. It may have opened that one without a probe.
func (n *Network) noteQuietClient(ctx context.Context, from transport.Peer) {
	if !isClient(from.Node) {
		return
	}
	if c := quiet.ConnectionOf(ctx); c == nil || !c.IsQuiet() || !n.serves(from) {
		return
	}

	p := n.prober
	p.mu.Lock()
	defer p.mu.Unlock()
	p.noteClientLocked(ctx, from, true)
}

// renewQuietClientsLocked acts as if the clients with a quiet connection had probed this node, and had repeated their
// problems.
func (n *Network) renewQuietClientsLocked() {
	p := n.prober
	for node, c := range p.mu.clients {
		if c.connection == nil || !c.connection.IsQuiet() {
			continue
		}

		c.round = p.mu.round
		p.mu.clients[node] = c
		problem.RenewClient(n.cfg.Problems, c.user, uint64(node))
	}
}
