package metastore

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
)

// MaxMoves is the maximum number of concurrent moves in a cluster. Each copies a partition.
// Stuck moves do not count, and one that resumes may exceed the limit.
const MaxMoves = 8

// MoveRequest is a request to move a partition replica to another node.
type MoveRequest struct {
	Incarnation raftlog.Incarnation
	Partition   uint32
	Generation  uint64            // the partition's generation, as seen by the caller
	To          raftlog.NodeID    // 0 only removes a surplus replica
	Remove      raftlog.ReplicaID // replica to replace, or 0 to only add one
}

// Move is a replica move in progress.
type Move struct {
	Incarnation raftlog.Incarnation
	Partition   uint32
	Group       raftlog.GroupID
	Generation  uint64 // the partition's generation during the move
	Target      Target
}

// moveOf returns p's move in progress, if any.
func moveOf(i raftlog.Incarnation, p Partition) (Move, bool) {
	if p.Target == nil {
		return Move{}, false
	}
	return Move{i, p.Index, p.Group, p.Generation, *p.Target}, true
}

// startMove sets a partition's target: a new replica ID on a node. Every change to a
// partition's replicas is a compare-and-swap on its generation.
type startMove struct {
	MoveRequest
	Stamp Stamp
}

func (startMove) kind() CommandType { return typeStartMove }
func (startMove) check() error      { return nil }

func (c startMove) appendBody(b []byte) []byte {
	b = appendUint(append(b, c.Incarnation[:]...), uint64(c.Partition))
	b = appendUint(appendUint(b, c.Generation), uint64(c.To))
	return appendUint(appendUint(b, uint64(c.Remove)), uint64(c.Stamp))
}

func (d *decoder) startMove() (c startMove) {
	c.Incarnation = d.id16()
	c.Partition = d.Uvarint32()
	c.Generation = d.Uvarint()
	c.To = raftlog.NodeID(d.Uvarint())
	c.Remove = raftlog.ReplicaID(d.Uvarint())
	c.Stamp = Stamp(d.Uvarint())
	return c
}

// produced reports whether p is the result of this command or an equivalent one.
func (c startMove) produced(p Partition) bool {
	return p.Generation == c.Generation+1 && p.Target != nil &&
		p.Target.Add.Node == c.To && p.Target.Remove == c.Remove
}

func (c startMove) apply(t *tx) (any, error) {
	head, p, err := t.partitionOf(c.Incarnation, c.Partition)
	if err != nil {
		return nil, err
	}
	if c.produced(p) {
		return p, nil
	}

	switch {
	case !head.State.Kept():
		return nil, named(ErrTopicDeleting, head.Name)
	case p.Target != nil && p.Generation == c.Generation:
		return nil, named(ErrMovePending, fmt.Sprintf("%s/%d", head.Name, p.Index))
	case p.Generation != c.Generation:
		return nil, stale(head, p, c.Generation)
	case c.Remove != 0 && p.position(c.Remove) < 0:
		return nil, fmt.Errorf("%w: %s/%d has no %v", ErrStale, head.Name, p.Index, c.Remove)
	case c.To == 0 && c.Remove != 0 && t.cluster().Version >= since.Resizing:
		return c.startRemoval(t, head, p)
	}

	_, holds := p.On(c.To)
	if err := t.checkDestination(c.To, holds); err != nil {
		return nil, err
	}
	inProgress := t.moves()
	if inProgress >= MaxMoves {
		return nil, ErrTooManyMoves
	}

	if p.Generation == 0 {
		p.first = p.FirstReplicas()
	}
	p.Generation++
	p.Target = &Target{
		Add:     t.assign(c.To),
		Remove:  c.Remove,
		Started: c.Stamp,
	}

	t.putMoves(inProgress + 1)
	t.putPartition(c.Incarnation, p)
	return p, nil
}

// checkDestination returns why a move may not add a replica on node, or nil. holds says that it has one.
func (t *tx) checkDestination(node raftlog.NodeID, holds bool) error {
	switch m, known := t.member(node); {
	case !known:
		return t.noMember(node)
	case holds:
		return named(ErrReplicaExists, m.Name)
	case m.Liveness.Dead:
		return named(ErrMemberDead, m.Name)
	case m.Liveness.Draining():
		return named(ErrMemberDraining, m.Name)
	}
	return nil
}

// assign allocates a replica on node, and counts it in the node's load.
func (t *tx) assign(node raftlog.NodeID) Assignment {
	t.addLoad(node, 1, 0)
	return Assignment{raftlog.ReplicaID(t.next(counterReplica)), node}
}

// unassign takes the replicas that a move adds out of their nodes' loads.
func (t *tx) unassign(move *Target) {
	for _, a := range move.Added() {
		t.addLoad(a.Node, -1, 0)
	}
}

// endMove identifies the move to end. Add is unique to one move.
type endMove struct {
	Incarnation raftlog.Incarnation
	Partition   uint32
	Generation  uint64 // the partition's generation during the move
	Add         raftlog.ReplicaID
}

func (endMove) check() error { return nil }

func (c endMove) appendBody(b []byte) []byte {
	b = appendUint(append(b, c.Incarnation[:]...), uint64(c.Partition))
	return appendUint(appendUint(b, c.Generation), uint64(c.Add))
}

func (d *decoder) endMove() endMove {
	return endMove{d.id16(), d.Uvarint32(), d.Uvarint(), raftlog.ReplicaID(d.Uvarint())}
}

// lookup returns the move's partition and whether the move has already ended. If it has, the
// third result reports whether its new replica was kept.
func (c endMove) lookup(t *tx) (p Partition, ended, kept bool, err error) {
	head, p, err := t.partitionOf(c.Incarnation, c.Partition)
	if err != nil {
		return p, false, false, err
	}

	if p.Generation == c.Generation+1 && p.Target == nil {
		return p, true, p.position(c.Add) >= 0, nil
	}
	if p.Generation != c.Generation || !p.Target.Adds() || p.Target.Add.Replica != c.Add {
		return p, false, false, stale(head, p, c.Generation)
	}
	return p, false, false, nil
}

// end clears p's move and stores p.
func (c endMove) end(t *tx, p Partition) {
	t.freeSlot(p.Target)
	p.Target = nil
	p.Generation++
	t.putPartition(c.Incarnation, p)
}

// finishMove records that the partition's raft group has the new configuration.
type finishMove struct{ endMove }

func (finishMove) kind() CommandType { return typeFinishMove }

// apply puts the new replica at the old one's position, so it inherits the role of preferred
// leader.
func (c finishMove) apply(t *tx) (any, error) {
	p, ended, kept, err := c.lookup(t)
	if ended && !kept {
		err = fmt.Errorf("%w: the move was cancelled", ErrStale)
	}
	if err != nil || ended {
		return nil, err
	}

	p.Replicas = slices.Clone(p.Replicas)
	at := p.position(p.Target.Remove)
	if at < 0 {
		p.Replicas = append(p.Replicas, p.Target.Added()...)
	} else {
		leads := 0
		if at == 0 {
			leads = 1
		}
		t.addLoad(p.Replicas[at].Node, -1, -leads)
		t.addLoad(p.Target.Add.Node, 0, leads)
		p.Replicas[at] = p.Target.Add
	}
	c.end(t, p)
	return nil, nil
}

// cancelMove records that the partition's raft group does not have the new replica and never
// will.
type cancelMove struct{ endMove }

func (cancelMove) kind() CommandType { return typeCancelMove }

func (c cancelMove) apply(t *tx) (any, error) {
	p, ended, kept, err := c.lookup(t)
	if ended && kept {
		err = fmt.Errorf("%w: the move was finished", ErrStale)
	}
	if err != nil || ended {
		return nil, err
	}

	t.unassign(p.Target)
	c.end(t, p)
	return nil, nil
}

// SetMoveStuck marks a move as stuck, or clears the mark. The move keeps its target and
// generation. It works only on the metadata leader.
//
// Errors: ErrStale if the move has ended, ErrTopicNotFound and *raftlog.NotLeaderError.
func (s *Store) SetMoveStuck(ctx context.Context, m Move, stuck bool) error {
	_, err := s.proposeAsLeader(ctx, setMoveStuck{m.Incarnation, m.Partition, m.Generation, stuck})
	return err
}

type setMoveStuck struct {
	Incarnation raftlog.Incarnation
	Partition   uint32
	Generation  uint64
	Stuck       bool
}

func (setMoveStuck) kind() CommandType { return typeSetMoveStuck }
func (setMoveStuck) check() error      { return nil }

func (c setMoveStuck) appendBody(b []byte) []byte {
	b = appendUint(append(b, c.Incarnation[:]...), uint64(c.Partition))
	return codec.AppendBool(appendUint(b, c.Generation), c.Stuck)
}

func (c setMoveStuck) apply(t *tx) (any, error) {
	head, p, err := t.partitionOf(c.Incarnation, c.Partition)
	switch {
	case err != nil:
		return nil, err
	case p.Generation != c.Generation || p.Target == nil || p.Target.Waits:
		return nil, stale(head, p, c.Generation)
	case p.Target.Stuck == c.Stuck:
		return nil, nil
	case c.Stuck:
		t.freeSlot(p.Target)
	default:
		t.putMoves(t.moves() + 1)
	}

	p.Target.Stuck = c.Stuck
	t.putPartition(c.Incarnation, p)
	return nil, nil
}

func stale(head topicHead, p Partition, seen uint64) error {
	return fmt.Errorf("%w: %s/%d is at generation %d, not %d", ErrStale, head.Name, p.Index, p.Generation, seen)
}

// partitionOf returns a partition and its topic, or ErrTopicNotFound.
func (t *tx) partitionOf(i raftlog.Incarnation, index uint32) (topicHead, Partition, error) {
	head, ok := t.topic(i)
	if !ok {
		return head, Partition{}, ErrTopicNotFound
	}
	if index >= head.Config.Partitions {
		return head, Partition{}, named(ErrTopicNotFound, fmt.Sprintf("%s/%d", head.Name, index))
	}
	return head, t.partition(i, index), nil
}

// putPartition stores a partition of an existing topic.
func (t *tx) putPartition(i raftlog.Incarnation, p Partition) {
	t.put(keyPartition(i, p.Index), appendPartition(nil, p))
	t.changes = append(t.changes, change{topic: i, moved: &p})
}

// addLoad adjusts a member's replica and preferred-leader counts.
func (t *tx) addLoad(n raftlog.NodeID, replicas, leads int) {
	l := t.load(n)
	l.Replicas += uint64(replicas)
	l.Leads += uint64(leads)
	t.putLoad(n, l)
}

// freeSlot stops counting a move towards the limit on concurrent moves.
func (t *tx) freeSlot(move *Target) {
	if !move.Stuck && !move.Waits {
		t.putMoves(t.moves() - 1)
	}
}

// moves returns the number of moves in progress that are not stuck.
func (t *tx) moves() uint64 {
	n, _ := record(t, []byte{tableMoves}, (*decoder).Uvarint)
	return n
}

func (t *tx) putMoves(n uint64) {
	if n == 0 {
		t.remove([]byte{tableMoves})
		return
	}
	t.put([]byte{tableMoves}, appendUint(nil, n))
}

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
		return nil, nil // a duplicate: the removal has already finished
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
