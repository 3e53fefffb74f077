package peers

import (
	"context"
	"errors"

	"github.com/stelelog/stele/internal/problem"
	"github.com/stelelog/stele/internal/quiet"
	"github.com/stelelog/stele/transport"
)

// A quiet client starts no rounds of probes. Its links count rounds rather than time, so they keep their state, and its
// calls take the paths that last worked. A call that is late or fails wakes the client, and the rounds go on.

// The client's side.

// QuietMode implements quiet.Holder.
func (n *Network) QuietMode() *quiet.Mode { return n.Quiet }

// QuietMode implements quiet.Holder.
func (c *Client) QuietMode() *quiet.Mode { return c.net.Quiet }

// beginCall tells the client's mode about a call of a component. The caller must pass its result to end.
func (n *Network) beginCall(ctx context.Context) (end func(error)) {
	// Only the caller of a long poll knows whether that has failed.
	if n.Quiet == nil || quiet.IsLongPoll(ctx) {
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
