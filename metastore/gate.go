package metastore

import (
	"context"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
)

// gate blocks reads that must not be served from stale state until the store has caught up. It
// opens once and stays open. Open starts its goroutine, which ends when the gate opens or the
// store is closed.
type gate struct {
	group   group
	machine *machine
	clock   clock.Clock
	contact time.Duration // maximum time since the last leader contact
	barrier time.Duration // timeout of one attempt

	open chan struct{} // closed when the gate opens

	mu struct {
		sync.Mutex
		missing string // why the gate is still closed
	}
}

// gateRetry is the delay between attempts. A leader change cuts it short.
const gateRetry = 200 * time.Millisecond

func newGate(g group, m *machine, c Config) *gate {
	gt := &gate{group: g, machine: m, clock: c.Clock, contact: c.ContactTimeout, barrier: c.BarrierTimeout, open: make(chan struct{})}
	gt.mu.missing = "the store was just opened"
	return gt
}

// run retries until the gate opens or ctx ends. kick signals leader changes.
func (g *gate) run(ctx context.Context, kick <-chan struct{}) {
	for !g.try(ctx) {
		if clock.Sleep(ctx, g.clock, gateRetry, kick) != nil {
			return
		}
	}
	close(g.open)
}

// try performs one ReadIndex round and, while the round remains valid, waits for the state
// machine to reach its index. It reports whether the store has caught up.
func (g *gate) try(ctx context.Context) bool {
	ctx, cancel := clock.WithTimeout(ctx, g.clock, g.barrier)
	defer cancel()
	before := g.group.Status()
	f := caughtUpFacts{Role: before.Role, Term: before.Term, Leader: before.Leader}
	if f.Leader != 0 {
		index, err := g.group.ReadIndex(ctx)
		f.Round, f.RoundTerm, f.RoundIndex = err == nil, before.Term, index
	}
	confirmed := g.clock.Now()
	for {
		// Read the applied index first: it can only grow afterwards.
		applied, progress := g.machine.progress()
		now := g.group.Status()
		f.Applied, f.Role, f.Term, f.Leader = applied, now.Role, now.Term, now.Leader
		f.SinceRound = g.clock.Now().Sub(confirmed)
		ok, missing := f.caughtUp(g.contact)
		g.note(missing)
		if ok || !f.lacksOnlyApplied(g.contact) {
			return ok
		}
		select {
		case <-progress:
		case <-ctx.Done():
			return false
		}
	}
}

func (g *gate) note(missing string) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.mu.missing = missing
}

func (g *gate) isOpen() bool {
	return notify.Closed(g.open)
}

// missing returns why the gate is closed, or "" if it is open.
func (g *gate) missing() string {
	if g.isOpen() {
		return ""
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.missing
}
