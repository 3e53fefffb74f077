package topic

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/upkeep/gc"
	"github.com/stelelog/stele/internal/engine/upkeep/planner"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Drain makes this node's producers reject new records with ErrDraining. It returns the bytes
// of accepted records that have no result yet. It also makes the workers of queues return their
// jobs, and returns at least 1 until they have, for up to two seconds. Once it returns 0, it does
// so until Undrain.
func (m *Manager) Drain() (bytes uint64) {
	returned := m.stopping.Leave()
	if bytes = m.producers.Drain(); !returned {
		return max(bytes, 1)
	}
	return bytes
}

// Undrain reverses Drain.
func (m *Manager) Undrain() {
	m.producers.Undrain()
	m.stopping.Stay()
}

// lackOfRoom implements access.Topics.LackOfRoom.
func (m *Manager) lackOfRoom(node raftlog.NodeID) string {
	return planner.LackOfRoom(m.cfg.Meta, m.mover, node)
}

// LongerCopyError reports that the old copy of a moved replica was kept, because it has
// committed entries that a linearizable read of its group does not show. Either the group lost
// acknowledged records or the copy is wrong, and an operator must compare them. A partition
// lost in a forced recovery counts as empty. The outcome is Retry.
type LongerCopyError struct {
	TopicPartition
	Replica storage.ReplicaID
	Last    storage.Index // the copy's last applied index
	Term    storage.Term  // the term of Last
	Commit  storage.Index // the copy's commit index
}

func (e *LongerCopyError) Error() string {
	return fmt.Sprintf("topic: the old copy of %v in %v has entries up to %d (term %d, commit index %d) that its raft group lacks",
		e.Replica, e.TopicPartition, e.Last, e.Term, e.Commit)
}

// Is reports whether target is raftlog.ErrRetry.
func (e *LongerCopyError) Is(target error) bool { return target == raftlog.ErrRetry }

// errListed reports that the replica may still be in its group's configuration.
var errListed = raftlog.Retry(errors.New("topic: the partition's group still lists the replica"))

// A removalCheck confirms with a partition's group that a replica has left it.
type removalCheck struct {
	cfg *Config
	m   *Manager // reaches the replicas
}

// hasLeft returns nil if a linearizable read of the partition's group shows that the replica is
// not in its configuration, and that the group has every entry of the replica's copy. Any
// replica can answer.
//
// The metadata drops a replica only after its group has. This second check protects the data
// from corrupt metadata and from bugs in moves.
func (c *removalCheck) hasLeft(ctx context.Context, what gc.Garbage) error {
	t, err := c.cfg.Meta.TopicByIncarnation(what.Incarnation)
	if err != nil {
		return err
	}
	if uint(what.Partition) >= uint(len(t.Partitions)) || t.Partitions[what.Partition].Group != what.Group {
		return raftlog.Retry(fmt.Errorf("topic: partition %d of %q does not belong to %v", what.Partition, t.Name, what.Group))
	}

	a := address{Incarnation: what.Incarnation, Partition: what.Partition}
	p := t.Partitions[what.Partition]
	longer := &LongerCopyError{
		TopicPartition: TopicPartition{Topic: t.Name, Partition: what.Partition},
		Replica:        what.Replica,
		Last:           what.End.Last,
		Term:           what.End.Term,
		Commit:         what.End.Commit,
	}
	if len(p.Replicas) == 0 { // lost in a forced recovery: only this copy remains
		return longer
	}

	failed := raftlog.Retry(fmt.Errorf("topic: no replica of %s/%d is reachable", t.Name, what.Partition))
	for _, node := range c.replicaNodes(a, p) {
		var left wire.LeftStatus
		if r := c.m.replica(a); node == c.cfg.Node && r != nil {
			left, err = r.left(ctx, what.Group, what.Replica, what.End)
		} else {
			left, err = c.callLeft(ctx, node, a, what)
		}
		switch {
		case err == nil && left == wire.LeftListed:
			return errListed
		case err == nil && left == wire.LeftLonger:
			return longer
		case err == nil:
			return nil
		}

		failed = raftlog.Retry(wire.WithoutOutcome(fmt.Errorf("topic: check whether %v has left %s/%d: %w",
			what.Replica, t.Name, what.Partition, err)))
		if ctx.Err() != nil {
			break
		}
	}
	return failed
}

// replicaNodes returns the nodes that hold a partition, with the presumed leader first.
func (c *removalCheck) replicaNodes(a address, p metastore.Partition) (nodes []storage.NodeID) {
	lead := c.m.leaderOf(a, p)
	if lead.local != nil {
		nodes = append(nodes, c.cfg.Node)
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

func (c *removalCheck) callLeft(ctx context.Context, node storage.NodeID, a address, what gc.Garbage) (wire.LeftStatus, error) {
	response, err := c.m.call(ctx, node, wire.MethodLeft, wire.EncodeLeft(a, what.Group, what.Replica, what.End), 0)
	if err != nil {
		return 0, err
	}
	return request.DecodeWith(wire.DecodeLeftResponse, response)
}

// left reports, after a linearizable read, whether the group lists a replica in either half of
// its configuration, and whether its log contains the entries of the replica's copy.
func (r *replica) left(ctx context.Context, g storage.GroupID, id storage.ReplicaID, end wire.CopyEnd) (wire.LeftStatus, error) {
	if have := r.Where().Group; have != g {
		return 0, raftlog.Refused(fmt.Errorf("topic: replica belongs to %v, but the request is for %v", have, g))
	}

	read, err := r.Group.ReadIndex(ctx) // at least every earlier commit index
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
	case errors.Is(err, storage.ErrCompacted): // removed by a committed retention entry
		return wire.LeftWhole, nil
	case err != nil:
		return 0, raftlog.Retry(fmt.Errorf("topic: the term of entry %d: %w", end.Last, err))
	case term != end.Term:
		return wire.LeftLonger, nil
	}
	return wire.LeftWhole, nil
}

func (c *removalCheck) serveLeft(ctx context.Context, r *replica, _ byte, body []byte) ([]byte, error) {
	g, id, end, err := wire.DecodeLeft(body)
	if err != nil {
		return nil, err
	}

	ctx, cancel := clock.CancelAfter(ctx, c.cfg.CallTimeout)
	defer cancel()
	left, err := r.left(ctx, g, id, end)
	if err != nil {
		return nil, err
	}
	return append(wire.ResponseHead(1), byte(left)), nil
}
