// Package invariant lets tests observe the internals of unmodified nodes.
//
// A test passes a Watch in the context that opens the node, so it is not part of the public
// configuration:
//
//	stele.Open(invariant.With(ctx, &invariant.Watch{...}), cfg)
//
// The hooks of a Watch are called concurrently, and must not block or modify their arguments.
// They report violations themselves.
package invariant

import (
	"context"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
)

// Watch holds the test hooks of one node. Nil functions are not called.
type Watch struct {
	// Clock, if not nil, replaces the system clock.
	Clock clock.Clock
	// FastMembership shortens the delays before a node is admitted, replaced or
	// promoted, for tests that run in real time.
	FastMembership bool
	// Loops, if not 0, replaces the number of raft loops that GOMAXPROCS would give.
	Loops int
	// Step is the node's raftlog.Config.StepHook. It receives the effects of a raft group
	// before they are carried out. It may lose messages by removing them from Effects.Send.
	Step func(*raftlog.Core, *raftlog.Effects)
	// State is called after each applied batch of metadata entries, with the applied index, a
	// hash of the whole state, and the result of its consistency check.
	State func(applied raftlog.Index, hash uint64, err error)
}

type key struct{}

// With returns a context that carries w.
func With(ctx context.Context, w *Watch) context.Context {
	return context.WithValue(ctx, key{}, w)
}

// From returns the Watch that ctx carries, or an empty one.
func From(ctx context.Context) *Watch {
	if w, ok := ctx.Value(key{}).(*Watch); ok {
		return w
	}
	return &Watch{}
}
