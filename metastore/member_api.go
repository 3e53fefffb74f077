package metastore

import (
	"context"
	"sync"

	"github.com/stelelog/stele/raftlog"
)

// The methods below that record the leader's decisions or timestamps work only on the leader,
// and return *raftlog.NotLeaderError at once elsewhere.

// stamp returns the current time by this node's clock.
func (s *Store) stamp() Stamp { return Stamp(max(s.config.Clock.Now().UnixMilli(), 1)) }

// Admit adds a node to the cluster and returns it with its new IDs. If the nonce already
// belongs to a member, Admit returns that member unchanged; use SetAddress to change its
// address. Admit works only on the metadata leader.
//
// Errors: ErrNameTaken, *OlderReleaseError, *RemovedError, *InvalidError, and ErrNonceRefused
// if the node was rejected before or the member to replace has sent a heartbeat since a.Seen.
func (s *Store) Admit(ctx context.Context, a Admission) (Member, error) {
	return s.admit(ctx, a, NotImpaired)
}

func (s *Store) admit(ctx context.Context, a Admission, i Impairment) (Member, error) {
	plain := admit{a, s.stamp()}
	var c command = plain
	switch {
	case a.Disposable:
		c = admitDisposable{plain, i}
	case i == NeverReached:
		c = admitUnreached{plain}
	}

	v, err := s.proposeAsLeader(ctx, c)
	if err != nil {
		return Member{}, err
	}
	m, ok := v.(Member)
	if !ok {
		return Member{}, errNoValue
	}
	return m, nil
}

// RecordHeartbeats records 1 to 1000 heartbeats and clears the members' dead marks. Each
// member's stamp becomes the current time, and always increases. It works only on the metadata
// leader.
//
// The returned slice has one entry per heartbeat: nil, *RemovedError, or ErrMemberNotFound if
// no member has both the node ID and the nonce.
func (s *Store) RecordHeartbeats(ctx context.Context, heard []Heartbeat) ([]error, error) {
	now := s.stamp()
	c := make(heartbeats, len(heard))
	for i, h := range heard {
		c[i] = stampedHeartbeat{h, now}
	}
	return s.proposeBatch(ctx, c)
}

// MarkDead marks 1 to 1000 members dead. It works only on the metadata leader.
//
// The returned slice has one entry per mark: nil, *RemovedError, ErrMemberNotFound, or ErrStale
// if the member has sent a newer heartbeat.
func (s *Store) MarkDead(ctx context.Context, marks []DeadMark) ([]error, error) {
	return s.proposeBatch(ctx, markDead(marks))
}

func (s *Store) proposeBatch(ctx context.Context, c command) ([]error, error) {
	v, err := s.proposeAsLeader(ctx, c)
	if err != nil {
		return nil, err
	}
	each, ok := v.([]error)
	if !ok {
		return nil, errNoValue
	}
	return each, nil
}

// SetDeparture sets a member's departure to Stays, Drains or DrainsForced. It returns nil if
// the value is unchanged. Use MarkLeaving for Leaves. DrainsForced turns Leaves into LeavesForced.
//
// Errors: ErrMemberLeaving, *RemovedError, *InvalidError, and ErrMemberNotFound if no member
// has both the node ID and the nonce.
func (s *Store) SetDeparture(ctx context.Context, node raftlog.NodeID, nonce raftlog.Nonce, d Departure) error {
	if d > DrainsForced {
		return invalid("Departure", uint8(d), "%d to %d", Stays, DrainsForced)
	}
	_, err := s.propose(ctx, setDeparture{node, nonce, d})
	return err
}

// RemoveMember permanently removes a member and frees its name. Its node ID and nonce are never
// accepted again. It returns nil if the member was already removed.
//
// Errors: ErrNotLeaving, ErrMemberNotFound, and ErrMemberInUse while the member has replicas
// assigned or is in the metadata group's configuration.
func (s *Store) RemoveMember(ctx context.Context, node raftlog.NodeID) error {
	_, err := s.propose(ctx, removeMember{node})
	return err
}

// StartMove assigns a partition a replica on another node, either in addition or as a
// replacement. It copies no data: the partition's leader carries out the move and then calls
// FinishMove or CancelMove. Repeating the request returns the move in progress.
//
// Errors: ErrStale if the partition's generation differs, ErrMovePending, ErrTooManyMoves,
// ErrReplicaExists, ErrTopicNotFound and ErrTopicDeleting. For the target node:
// ErrMemberNotFound, *RemovedError, ErrMemberDead and ErrMemberDraining.
func (s *Store) StartMove(ctx context.Context, r MoveRequest) (Move, error) {
	v, err := s.propose(ctx, startMove{r, s.stamp()})
	if err != nil {
		return Move{}, err
	}

	p, ok := v.(Partition)
	if !ok {
		return Move{}, errNoValue
	}
	m, ok := moveOf(r.Incarnation, p)
	if !ok {
		return Move{}, errNoValue
	}
	return m, nil
}

// FinishMove records that a move has completed. The caller must lead the partition and have
// applied the final configuration change that adds Add and removes Remove. It returns nil if
// the move was already finished. For a move that only removes, m.Target.Remove is the replica
// that left, which need not be the planned one.
//
// Errors: ErrTopicNotFound, and ErrStale if the move is not in progress.
func (s *Store) FinishMove(ctx context.Context, m Move) error {
	var c command = finishMove{m.end()}
	if !m.Target.Adds() && m.Target.Remove != 0 {
		c = finishRemoval{endMove{m.Incarnation, m.Partition, m.Generation, m.Target.Remove}}
	}
	_, err := s.propose(ctx, c)
	return err
}

// CancelMove abandons a move. The caller must lead the partition and know that Add is not in
// its raft configuration and that no pending proposal could add it. It returns nil if the move
// was already cancelled.
//
// Errors: ErrTopicNotFound, and ErrStale if the move is not in progress.
func (s *Store) CancelMove(ctx context.Context, m Move) error {
	_, err := s.propose(ctx, cancelMove{m.end()})
	return err
}

func (m Move) end() endMove {
	return endMove{m.Incarnation, m.Partition, m.Generation, m.Target.Add.Replica}
}

// followMembers updates the metadata group's peers after each membership change, until the
// store is closed.
func (s *Store) followMembers() {
	for {
		_, changed := s.Watch()
		s.group.UpdatePeers(peersOf(s.Members()))
		select {
		case <-changed:
		case <-s.lifetime.Done():
			return
		}
	}
}

func peersOf(members []Member) map[raftlog.ReplicaID]raftlog.NodeID {
	peers := make(map[raftlog.ReplicaID]raftlog.NodeID, len(members))
	for _, m := range members {
		peers[m.Replica] = m.Node
	}
	return peers
}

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

// departureTracker counts this node's proposals in flight that change a member's decommission
// state. All such entries in a term that this node leads pass through it. So if none is in
// flight and none was applied since a decision, none can precede the next proposal in that term.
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

// proposeIf proposes data only if no change of a decommission state is in flight and fresh
// returns true. It reports whether it did.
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
