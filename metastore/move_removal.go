package metastore

import (
	"cmp"
	"fmt"
	"slices"
)

// A removal is a move that adds no replica. It cannot be cancelled: another leader
// may have removed the replica from the raft group already, and a replica never
// returns. So that it cannot get stuck when a different replica dies, it may finish
// by removing that one instead.

// Adds reports whether the move adds a replica. It is false if t is nil.
func (t *Target) Adds() bool { return t != nil && t.Add.Replica != 0 }

// startRemoval begins a removal from a partition that has no move.
func (c startMove) startRemoval(t *tx, head topicHead, p Partition) (any, error) {
	least := head.Config.Replicas
	if t.liveness(p.Replicas[p.position(c.Remove)].Node).Draining() {
		least = cmp.Or(head.MinReplicas, least)
	}
	if len(p.Replicas) <= int(least) {
		return nil, fmt.Errorf("%w: %s/%d has no surplus replica", ErrStale, head.Name, p.Index)
	}
	if t.moves() >= MaxMoves {
		return nil, ErrTooManyMoves
	}
	p.first = p.FirstReplicas()
	p.Generation++
	p.Target = &Target{Remove: c.Remove, Started: c.Stamp}
	t.putMoves(t.moves() + 1)
	t.putPartition(c.Incarnation, p)
	return p, nil
}

// finishRemoval ends a removal. The Add field holds the replica that left the group.
type finishRemoval struct{ endMove }

func (finishRemoval) kind() CommandType { return typeFinishRemoval }

func (c finishRemoval) apply(t *tx) (any, error) {
	head, p, err := t.partitionOf(c.Incarnation, c.Partition)
	if err != nil {
		return nil, err
	}
	at := p.position(c.Add)
	if p.Generation == c.Generation+1 && p.Target == nil && at < 0 {
		return nil, nil
	}
	if p.Generation != c.Generation || p.Target == nil || p.Target.Adds() || at < 0 {
		return nil, stale(head, p, c.Generation)
	}
	t.addLoad(p.Replicas[at].Node, -1, 0)
	if at == 0 { // the next replica becomes the preferred leader
		t.addLoad(p.Replicas[0].Node, 0, -1)
		t.addLoad(p.Replicas[1].Node, 0, 1)
	}
	p.Replicas = slices.Delete(p.Replicas, at, at+1)
	c.end(t, p)
	return nil, nil
}
