package metastore

import (
	"context"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
)

// Two voters stop if either fails, so a partition with one replica gains the next two in one move, called a
// pair. If only one node can take a copy, the move to that node waits, with its replica as a learner, until
// a second destination makes it a pair.
//
// The partition's leader promotes a single learner only while its move does not wait, and a move becomes a
// pair only while it waits. Each of these commands raises the generation, so only one of the two can happen.

// maxPairs is the number of moves in progress from which no pair starts.
const maxPairs = 256

// Added returns the replicas that the move adds. It returns none if t is nil.
func (t *Target) Added() []Assignment {
	switch {
	case !t.Adds():
		return nil
	case t.Second.Replica == 0:
		return []Assignment{t.Add}
	}
	return []Assignment{t.Add, t.Second}
}

// StartPair is like StartMove, but adds replicas on both r.To and second to a partition that has one.
// The partition must have no move, or a move to r.To that waits. r.Remove must be 0.
//
// Up to 256 pairs may be in progress. The caller should exceed MaxMoves only for logs that are nearly empty.
//
// It returns the errors of StartMove, and *ClusterVersionError below cluster version 12.
func (s *Store) StartPair(ctx context.Context, r MoveRequest, second raftlog.NodeID) error {
	_, err := s.propose(ctx, startPair{startMove{r, s.stamp()}, second})
	return err
}

type startPair struct {
	startMove
	Second raftlog.NodeID
}

func (startPair) kind() CommandType { return typeStartPair }

func (c startPair) check() error {
	if c.Remove != 0 {
		return invalid("MoveRequest.Remove", c.Remove, "0")
	}
	if c.Second == c.To {
		return invalid("second", c.Second, "a node other than MoveRequest.To")
	}
	return nil
}

func (c startPair) appendBody(b []byte) []byte {
	return appendUint(c.startMove.appendBody(b), uint64(c.Second))
}

func (c startPair) apply(t *tx) (any, error) {
	head, p, err := t.partitionOf(c.Incarnation, c.Partition)
	if err != nil {
		return nil, err
	}
	if c.produced(p) && p.Target.Second.Node == c.Second {
		return nil, nil // a duplicate
	}

	extends := p.Target != nil && p.Target.Waits && p.Target.Add.Node == c.To
	switch {
	case !head.State.Kept():
		return nil, named(ErrTopicDeleting, head.Name)
	case p.Generation != c.Generation:
		return nil, stale(head, p, c.Generation)
	case p.Target != nil && !extends:
		return nil, named(ErrMovePending, fmt.Sprintf("%s/%d", head.Name, p.Index))
	case len(p.Replicas) != 1:
		return nil, fmt.Errorf("%w: %s/%d has %d replicas", ErrStale, head.Name, p.Index, len(p.Replicas))
	}

	for _, node := range []raftlog.NodeID{c.To, c.Second} {
		if err := t.checkDestination(node, p.Replicas[0].Node == node); err != nil {
			return nil, err
		}
	}
	if t.moves() >= maxPairs {
		return nil, ErrTooManyMoves
	}

	target := &Target{Started: c.Stamp}
	if extends {
		target.Add = p.Target.Add
	} else {
		target.Add = t.assign(c.To)
	}
	target.Second = t.assign(c.Second)

	p.first = p.FirstReplicas()
	p.Generation++
	p.Target = target
	t.putMoves(t.moves() + 1)
	t.putPartition(c.Incarnation, p)
	return nil, nil
}

// SetMoveWaits sets or clears Target.Waits of a move that adds a second replica to a partition. To set it, the
// caller must lead the partition, and know that the new replica has no vote and that no pending proposal could
// give it one. A move that stops waiting may exceed MaxMoves, because its copy is complete.
//
// Of a pair, only the replica m.Target.Add remains, which may be either. The caller must know that the raft group
// does not have the other, and never will.
//
// Errors: ErrTopicNotFound, ErrStale if the move has changed, and *ClusterVersionError below cluster version 12.
func (s *Store) SetMoveWaits(ctx context.Context, m Move, waits bool) error {
	_, err := s.propose(ctx, setMoveWaits{m.Incarnation, m.Partition, m.Generation, m.Target.Add.Replica, waits})
	return err
}

type setMoveWaits struct {
	Incarnation raftlog.Incarnation
	Partition   uint32
	Generation  uint64
	Add         raftlog.ReplicaID
	Waits       bool
}

func (setMoveWaits) kind() CommandType { return typeSetMoveWaits }
func (setMoveWaits) check() error      { return nil }

func (c setMoveWaits) appendBody(b []byte) []byte {
	b = appendUint(append(b, c.Incarnation[:]...), uint64(c.Partition))
	return codec.AppendBool(appendUint(appendUint(b, c.Generation), uint64(c.Add)), c.Waits)
}

func (c setMoveWaits) apply(t *tx) (any, error) {
	head, p, err := t.partitionOf(c.Incarnation, c.Partition)
	if err != nil {
		return nil, err
	}

	added := p.Target.Added()
	kept := slices.IndexFunc(added, func(a Assignment) bool { return a.Replica == c.Add })
	switch {
	case p.Generation == c.Generation+1 && len(added) == 1 && kept == 0 && p.Target.Waits == c.Waits:
		return nil, nil // a duplicate
	case p.Generation != c.Generation || kept < 0:
		return nil, stale(head, p, c.Generation)
	case len(p.Replicas) != 1 || p.Target.Remove != 0:
		return nil, fmt.Errorf("%w: the move of %s/%d does not add its second replica", ErrStale, head.Name, p.Index)
	}

	if len(added) == 2 {
		t.addLoad(added[1-kept].Node, -1, 0)
	}
	p.Target.Add = added[kept]
	p.Target.Second = Assignment{}

	t.freeSlot(p.Target)
	if !c.Waits {
		t.putMoves(t.moves() + 1)
	}

	p.Target.Stuck = false
	p.Target.Waits = c.Waits
	p.Generation++
	t.putPartition(c.Incarnation, p)
	return nil, nil
}

// forClients returns p with no more of its move than the clients of every release can decode. They send
// no request to a learner, so they need neither a move that waits nor the second replica of a pair.
func (p Partition) forClients() Partition {
	switch {
	case p.Target == nil:
	case p.Target.Waits:
		p.Target = nil
	case p.Target.Second.Replica != 0:
		target := *p.Target
		target.Second = Assignment{}
		p.Target = &target
	}
	return p
}
