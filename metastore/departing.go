package metastore

import (
	"context"
	"encoding/binary"
	"sync"

	"github.com/stelelog/stele/raftlog"
)

// Judged identifies the state on which the leader based its decision that a member may leave.
type Judged struct {
	// Term is the leader's term. The leader must have passed a Barrier in this term before
	// reading the state.
	Term raftlog.Term
	// Departures is the value of [Store.Departures] before the leader read the state.
	Departures uint64
}

// MarkLeaving sets a member's departure to Leaves, or to LeavesForced if it was forced. It
// returns nil if the member is already leaving. It works only on the metadata leader.
//
// Call it before proposing to remove the member's replica from the metadata group, and before
// RemoveMember. The mark is irreversible, so neither can affect a member whose drain was
// cancelled.
//
// It succeeds only if no departure has changed since the decision. Otherwise a member that
// stopped draining, accepted records and started draining again could be marked based on its
// earlier report.
//
// Errors: raftlog.ErrLeadershipLost (Retry) in another term, ErrStale if a departure has
// changed or a change is in flight, ErrNotDraining, *RemovedError, and ErrMemberNotFound if no
// member has both the node ID and the nonce.
func (s *Store) MarkLeaving(ctx context.Context, node raftlog.NodeID, nonce raftlog.Nonce, of Judged) error {
	c := setDeparture{node, nonce, Leaves}
	if of.Term == 0 {
		return invalid("Judged.Term", 0, "1 and up")
	}
	if err := s.allowed(c); err != nil {
		return err
	}
	return s.proposeWith(ctx, c, func(ctx context.Context, data []byte) proposeResponse {
		done := make(chan raftlog.Proposal, 1)
		fresh := func() bool { return s.Departures() == of.Departures }
		if !s.departing.proposeIf(fresh, of.Term, &s.group, data, func(p raftlog.Proposal) { done <- p }) {
			return failedResponse(ErrStale)
		}
		return s.outcome(ctx, done)
	}).err
}

// departureTracker counts this node's setDeparture proposals that are in flight. All such
// entries in a term that this node leads pass through it. So if none is in flight and none was
// applied since a decision, none can precede the next proposal in that term.
type departureTracker struct {
	mu struct {
		sync.Mutex
		inFlight int
	}
}

func (d *departureTracker) propose(g group, data []byte, done func(raftlog.Proposal)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.proposeLocked(0, g, data, done)
}

// proposeIf proposes data only if no departure is in flight and fresh returns true. It reports
// whether it did.
func (d *departureTracker) proposeIf(fresh func() bool, term raftlog.Term, g group, data []byte, done func(raftlog.Proposal)) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.inFlight > 0 || !fresh() { // in this order: a proposal that has completed was applied
		return false
	}
	d.proposeLocked(term, g, data, done)
	return true
}

func (d *departureTracker) proposeLocked(term raftlog.Term, g group, data []byte, done func(raftlog.Proposal)) {
	d.mu.inFlight++
	g.ProposeIn(term, data, func(p raftlog.Proposal) {
		d.mu.Lock()
		d.mu.inFlight--
		d.mu.Unlock()
		done(p)
	})
}

// isDeparture reports whether an encoded command is a setDeparture.
func isDeparture(command []byte) bool {
	return len(command) >= 2 && CommandType(binary.BigEndian.Uint16(command)) == typeSetDeparture
}
