package topic

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/gc"
	"github.com/stelelog/stele/topic/internal/local"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/wire"
)

// Drain has the producers of this node take in no more records, which they
// refuse with ErrDraining, and returns how many bytes of records they took in and
// have not answered. Once it returned 0 it goes on to, until Undrain.
func (m *Manager) Drain() (bytes uint64) { return m.producers.Drain() }

// Undrain takes Drain back.
func (m *Manager) Undrain() { m.producers.Undrain() }

// PlannedDrain says where the replicas of a node go when it is taken out of the
// cluster: those that are on their way, those that still have to move, and those
// for which there is no other node. The node may drain already. What is on its way
// to the node stays where it is: such moves are cancelled. Like Planned it is a pure
// function.
func PlannedDrain(members []metastore.Member, topics []metastore.Topic, node raftlog.NodeID) Plan {
	drained := make([]metastore.Member, len(members))
	copy(drained, members)
	for i := range drained {
		if m := &drained[i]; m.Node == node && !m.Liveness.Draining() {
			m.Liveness.Departure = metastore.Drains
		}
	}
	p := newPlanner(drained, withoutMovesTo(topics, node))
	p.shrink(math.MaxInt)
	p.drain(math.MaxInt)
	var of Plan
	for i := range p.parts {
		pp := &p.parts[i]
		if pp.part.Target == nil {
			continue
		}
		if from := local.NodeOf(*pp.part, pp.part.Target.Remove); from == node {
			of.Moves = append(of.Moves, PlannedMove{
				MoveRequest: metastore.MoveRequest{
					Incarnation: pp.topic.Incarnation, Partition: pp.part.Index, Generation: pp.part.Generation,
					To: pp.part.Target.Add.Node, Remove: pp.part.Target.Remove,
				},
				Topic: pp.topic.Name, From: from, Reason: ForDrain,
			})
		}
	}
	for _, m := range p.plan.Moves {
		if m.From == node {
			of.Moves = append(of.Moves, m)
		}
	}
	for _, b := range p.plan.Blocked {
		if b.Node == node {
			of.Blocked = append(of.Blocked, b)
		}
	}
	return of
}

// withoutMovesTo are the topics as they are when moves to a node were cancelled.
func withoutMovesTo(topics []metastore.Topic, node raftlog.NodeID) []metastore.Topic {
	to := func(p metastore.Partition) bool { return p.Target != nil && p.Target.Add.Node == node }
	topics = slices.Clone(topics)
	for i := range topics {
		t := &topics[i]
		if !slices.ContainsFunc(t.Partitions, to) {
			continue
		}
		t.Partitions = slices.Clone(t.Partitions)
		for k := range t.Partitions {
			if to(t.Partitions[k]) {
				t.Partitions[k].Target = nil
			}
		}
	}
	return topics
}

// versionOfLeft is the version of the cluster from which on a node can be asked
// whether a replica has left its group.
const versionOfLeft = 3

// LongerCopyError keeps the copy of a replica that moved away: it has committed entries
// that the partition's group, asked by a linearizable read, does not have. So the group
// has lost what was acknowledged, or the copy is not what it should be; a person has to
// look at both. A partition that a forced recovery has lost has no entries. It
// matches raftlog.ErrRetry.
type LongerCopyError struct {
	TopicPartition
	Replica storage.ReplicaID
	Last    storage.Index // that the copy applied
	Term    storage.Term  // of Last
	Commit  storage.Index // that the copy knew to be committed
}

func (e *LongerCopyError) Error() string {
	return fmt.Sprintf("topic: the copy of %v that moved away from %v has entries up to %d (of term %d, committed up to %d) that its group does not have",
		e.Replica, e.TopicPartition, e.Last, e.Term, e.Commit)
}

// Is gives the error its outcome: retry.
func (e *LongerCopyError) Is(target error) bool { return target == raftlog.ErrRetry }

// errListed: the group has the replica, or may.
var errListed = raftlog.Retry(errors.New("topic: the partition's group still lists the replica"))

// hasLeft returns nil if the group of a partition says, by a linearizable read of
// its own, that it does not list a replica, and that it has all that the replica's copy
// has; a *LongerCopyError says that it has not. Every node that holds the partition may
// be asked: the read is confirmed by its leader.
//
// The metadata say that a replica has no place only after its group left it out.
// But the two are different groups: should the word of the metadata come from a
// damaged state, or from a bug in a move, the one whose data it is has the last
// one.
func (m *Manager) hasLeft(ctx context.Context, what gc.Remains) error {
	if err := m.cfg.Meta.Require(versionOfLeft); err != nil {
		return err
	}
	t, err := m.cfg.Meta.TopicByIncarnation(what.Incarnation)
	if err != nil {
		return err
	}
	if uint(what.Partition) >= uint(len(t.Partitions)) || t.Partitions[what.Partition].Group != what.Group {
		return raftlog.Retry(fmt.Errorf("topic: partition %d of %q is not that of %v", what.Partition, t.Name, what.Group))
	}
	a, p := address{Incarnation: what.Incarnation, Partition: what.Partition}, t.Partitions[what.Partition]
	longer := &LongerCopyError{TopicPartition{t.Name, what.Partition}, what.Replica, what.End.Last, what.End.Term, what.End.Commit}
	if len(p.Replicas) == 0 { // a forced recovery has lost the partition: the copy is all that is left
		return longer
	}
	failed := raftlog.Retry(fmt.Errorf("topic: no replica of %s/%d can be asked", t.Name, what.Partition))
	for _, node := range m.whoHolds(a, p) {
		var word wire.LeftWord
		if r := m.replica(a); node == m.cfg.Node && r != nil {
			word, err = r.left(ctx, what.Group, what.Replica, what.End)
		} else {
			word, err = m.askLeft(ctx, node, a, what)
		}
		switch {
		case err == nil && word == wire.LeftListed:
			return errListed
		case err == nil && word == wire.LeftLonger:
			return longer
		case err == nil:
			return nil
		}
		failed = raftlog.Retry(wire.WithoutOutcome(fmt.Errorf("topic: has %v left %s/%d? %w", what.Replica, t.Name, what.Partition, err)))
		if ctx.Err() != nil {
			break
		}
	}
	return failed
}

// whoHolds returns the nodes that hold a partition, who is believed to lead first.
func (m *Manager) whoHolds(a address, p metastore.Partition) (nodes []storage.NodeID) {
	lead := m.leaderOf(a, p)
	if lead.here != nil {
		nodes = append(nodes, m.cfg.Node)
	}
	for _, at := range p.Replicas {
		if at.Node == lead.node {
			nodes = slices.Insert(nodes, 0, at.Node)
		} else if !slices.Contains(nodes, at.Node) {
			nodes = append(nodes, at.Node)
		}
	}
	return nodes
}

func (m *Manager) askLeft(ctx context.Context, node storage.NodeID, a address, what gc.Remains) (wire.LeftWord, error) {
	response, err := m.call(ctx, node, wire.MethodLeft, wire.EncodeLeft(a, what.Group, what.Replica, what.End), 0)
	if err != nil {
		return 0, err
	}
	return request.DecodeWith(wire.DecodeLeftIs, response)
}

// left says whether the group lists a replica, by a linearizable read: in its
// configuration as of an entry that is not older than the call, in any half; and
// whether its log has what the copy has.
func (r *replica) left(ctx context.Context, g storage.GroupID, id storage.ReplicaID, end wire.CopyEnd) (wire.LeftWord, error) {
	if have := r.Where().Group; have != g {
		return 0, raftlog.Refused(fmt.Errorf("topic: this is %v, asked for is %v", have, g))
	}
	read, err := r.Group.ReadIndex(ctx) // what was ever known to be committed is not above it
	if err != nil {
		return 0, request.ReadError(err)
	}
	st, err := r.Group.State(ctx)
	switch {
	case err != nil:
		return 0, err
	case local.ListsReplica(&st.Conf, id):
		return wire.LeftListed, nil
	case end.Commit > read:
		return wire.LeftLonger, nil
	}
	term, err := r.Group.Log().Term(end.Last)
	switch {
	case errors.Is(err, storage.ErrCompacted): // retention removed it, with the group's consent
		return wire.LeftWhole, nil
	case err != nil:
		return 0, raftlog.Retry(fmt.Errorf("topic: the term of entry %d: %w", end.Last, err))
	case term != end.Term:
		return wire.LeftLonger, nil
	}
	return wire.LeftWhole, nil
}

func (m *Manager) serveLeft(ctx context.Context, r *replica, _ byte, body []byte) ([]byte, error) {
	g, id, end, err := wire.DecodeLeft(body)
	if err != nil {
		return nil, err
	}
	ctx, cancel := clock.WithTimeout(ctx, m.cfg.Clock, m.cfg.CallTimeout)
	defer cancel()
	word, err := r.left(ctx, g, id, end)
	if err != nil {
		return nil, err
	}
	return append(wire.ResponseHead(1), byte(word)), nil
}
