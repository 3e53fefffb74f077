package metastore

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
)

// gate blocks reads that must not be served from stale state until the store has caught up. It
// opens once and stays open. Open starts its goroutine, which ends when the gate opens or the
// store is closed.
type gate struct {
	group   group
	machine *machine
	contact time.Duration // maximum time since the last leader contact
	barrier time.Duration // timeout of one attempt

	open chan struct{} // closed when the gate opens

	mu struct {
		sync.Mutex
		missing string // why the store has not caught up yet
	}
}

// gateRetry is the delay between attempts to catch up with the leader. A leader change cuts it
// short.
const gateRetry = 200 * time.Millisecond

func newGate(g group, m *machine, c Config) *gate {
	gt := &gate{
		group:   g,
		machine: m,
		contact: c.ContactTimeout,
		barrier: c.BarrierTimeout,
		open:    make(chan struct{}),
	}
	gt.mu.missing = "the store was just opened"
	return gt
}

// openGate opens the gate once the local state is current and has reached the floor.
func (s *Store) openGate() {
	if s.gate.awaitCurrent(s.lifetime, s.kick) && s.awaitFloor() {
		close(s.gate.open)
	}
}

// awaitCurrent retries until the local state is as new as a leader's, and reports false if ctx
// ends first. kick signals leader changes.
func (g *gate) awaitCurrent(ctx context.Context, kick <-chan struct{}) bool {
	for !g.try(ctx) {
		if clock.Sleep(ctx, gateRetry, kick) != nil {
			return false
		}
	}
	return true
}

// try performs one ReadIndex round and, while the round remains valid, waits for the state
// machine to reach its index. It reports whether the store has caught up.
func (g *gate) try(ctx context.Context) bool {
	ctx, cancel := clock.CancelAfter(ctx, g.barrier)
	defer cancel()

	before := g.group.Status()
	f := caughtUpFacts{Role: before.Role, Term: before.Term, Leader: before.Leader}
	if f.Leader != 0 {
		index, err := g.group.ReadIndex(ctx)
		f.Round = err == nil
		f.RoundTerm = before.Term
		f.RoundIndex = index
	}
	confirmed := time.Now()

	for {
		// Read the applied index first: it can only grow afterwards.
		applied, progress := g.machine.progress()
		now := g.group.Status()
		f.Applied = applied
		f.Role = now.Role
		f.Term = now.Term
		f.Leader = now.Leader
		f.SinceRound = time.Since(confirmed)

		ok, missing := f.caughtUp(g.contact)
		if ok {
			return true
		}
		g.note(missing)
		if !f.lacksOnlyApplied(g.contact) {
			return false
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

// missing returns why the store has not caught up, or "" if it has.
func (g *gate) missing() string {
	if g.isOpen() {
		return ""
	}
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.mu.missing
}

// caughtUpFacts holds the inputs of the caught-up decision, all sampled after the ReadIndex
// round that they describe.
type caughtUpFacts struct {
	Role   raftlog.Role
	Term   raftlog.Term
	Leader raftlog.ReplicaID // 0 if unknown

	// Round reports whether a ReadIndex request of this process succeeded. If so, it returned
	// RoundIndex in RoundTerm, SinceRound ago, which is also the last certain contact with the
	// leader.
	Round      bool
	RoundTerm  raftlog.Term
	RoundIndex raftlog.Index
	SinceRound time.Duration

	// Applied is the index that the state machine committed together with the effects. Raft's
	// own applied index can be ahead of it.
	Applied raftlog.Index
}

// caughtUp reports whether the local state is at least as new as a leader's was at some time
// since this process started. If not, it returns the reason.
//
// Only the index of a successful ReadIndex is a safe bound. Weaker tests accept stale state: a
// heartbeat's commit index is capped at the follower's match index, applied equals commit after
// every batch of a long catch-up, and raft's applied index can include entries that are still
// being applied.
//
// The round must be from the current term. A node that has since become leader must repeat it,
// and a leader's ReadIndex waits for the first commit of its term.
func (f caughtUpFacts) caughtUp(contact time.Duration) (ok bool, missing string) {
	switch {
	case f.Leader == 0:
		return false, "no leader is known"
	case f.Role == raftlog.RoleLeaderStarting:
		return false, "this node is the leader but has not committed an entry in its term"
	case !f.Round:
		return false, "no linearizable read has succeeded since startup"
	case f.RoundTerm != f.Term:
		return false, fmt.Sprintf("the last linearizable read was in term %d, but the current term is %d", f.RoundTerm, f.Term)
	case f.SinceRound > contact:
		return false, fmt.Sprintf("the last contact with the leader was %v ago", f.SinceRound)
	case f.Applied < f.RoundIndex:
		return false, fmt.Sprintf("applied index %d is behind read index %d", f.Applied, f.RoundIndex)
	}
	return true, ""
}

// lacksOnlyApplied reports whether the node will be caught up once the state machine reaches
// RoundIndex.
func (f caughtUpFacts) lacksOnlyApplied(contact time.Duration) bool {
	f.Applied = max(f.Applied, f.RoundIndex)
	ok, _ := f.caughtUp(contact)
	return ok
}
