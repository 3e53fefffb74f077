package metastore

import (
	"context"
	"fmt"
	"slices"

	"github.com/stelelog/stele/raftlog"
)

// PreferLeader makes a replica the first of a partition's Replicas, and returns once that is durable.
// p is the partition of topic i as the caller saw it. The call may be repeated. It transfers no
// leadership, and works only on the metadata leader.
//
// Errors: ErrStale if the partition has changed or lacks the replica, ErrMovePending,
// ErrTopicNotFound, ErrTopicDeleting and *raftlog.NotLeaderError.
func (s *Store) PreferLeader(ctx context.Context, i raftlog.Incarnation, p Partition, leader raftlog.ReplicaID) error {
	_, err := s.proposeAsLeader(ctx, preferLeader{i, p.Index, p.Generation, leader})
	return err
}

// preferLeader swaps a replica with the partition's first. It leaves a record like that of a
// finished move, so clients of every release can read it.
type preferLeader struct {
	Incarnation raftlog.Incarnation
	Partition   uint32
	Generation  uint64
	Leader      raftlog.ReplicaID
}

func (preferLeader) kind() CommandType { return typePreferLeader }
func (preferLeader) check() error      { return nil }

func (c preferLeader) appendBody(b []byte) []byte {
	b = appendUint(append(b, c.Incarnation[:]...), uint64(c.Partition))
	return appendUint(appendUint(b, c.Generation), uint64(c.Leader))
}

func (c preferLeader) apply(t *tx) (any, error) {
	head, p, err := t.partitionOf(c.Incarnation, c.Partition)
	if err != nil {
		return nil, err
	}

	at := p.position(c.Leader)
	switch {
	case at == 0:
		return nil, nil
	case !head.State.Kept():
		return nil, named(ErrTopicDeleting, head.Name)
	case p.Generation != c.Generation:
		return nil, stale(head, p, c.Generation)
	case p.Target != nil: // the generation identifies the move
		return nil, named(ErrMovePending, fmt.Sprintf("%s/%d", head.Name, p.Index))
	case at < 0:
		return nil, fmt.Errorf("%w: %s/%d has no %v", ErrStale, head.Name, p.Index, c.Leader)
	}

	t.addLoad(p.Replicas[0].Node, 0, -1)
	t.addLoad(p.Replicas[at].Node, 0, 1)

	p.first = p.FirstReplicas()
	p.Generation++
	p.Replicas = slices.Clone(p.Replicas)
	p.Replicas[0], p.Replicas[at] = p.Replicas[at], p.Replicas[0]
	t.putPartition(c.Incarnation, p)
	return nil, nil
}
