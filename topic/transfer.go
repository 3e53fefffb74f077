package topic

import (
	"context"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// TransferLeadership makes the replica on node to the partition's leader, and returns nil once
// it leads. Writes pause for about a round trip, and none is lost. Unless NoHandBack is set,
// leadership later returns to the preferred leader.
//
// It returns metastore.ErrTopicNotFound, *NoPartitionError, ErrNoReplica (Refused) if the node
// has no replica, ErrNotTransferred, or a Retry error if the partition has no leader for
// CallTimeout. If ctx ends or the response is lost, the outcome is unknown and the call may be
// repeated.
func (m *Manager) TransferLeadership(ctx context.Context, at TopicPartition, to raftlog.NodeID) error {
	return m.perform(ctx, func(ctx context.Context) error { return m.transferLeadership(ctx, at, to) }, "transfer leadership of %v to %s",
		at, m.nameOf(to))
}

// ErrNotTransferred reports that the chosen replica did not become leader. The old leader
// remains, or a third replica took over. The outcome is Retry.
var ErrNotTransferred = raftlog.Retry(errors.New("topic: the chosen replica did not take over"))

func (m *Manager) transferLeadership(ctx context.Context, at TopicPartition, to raftlog.NodeID) error {
	t, err := m.active(ctx, at.Topic)
	if err == nil { // the caller may know of a move that this node does not
		err = m.barrier(ctx)
	}
	if err == nil {
		t, err = m.active(ctx, at.Topic)
	}
	if err == nil {
		err = request.CheckPartition(&t, at.Partition)
	}
	if err != nil {
		return err
	}

	a := address{Incarnation: t.Incarnation, Partition: at.Partition}
	p := m.current(a, t.Partitions[at.Partition])
	r, err := m.successor(p, at, to)
	if err != nil {
		return err
	}

	bounded, cancel := clock.CancelAfter(ctx, m.cfg.CallTimeout)
	defer cancel()
	return request.Retrier{Again: missedLeader}.Do(bounded, func() error { return m.tryTransfer(bounded, a, p, r) })
}

// missedLeader reports whether a request did not reach the partition's leader.
func missedLeader(err error) bool {
	_, notLeader := errors.AsType[*raftlog.NotLeaderError](err)
	return notLeader || errors.Is(err, ErrNoReplica) || errors.Is(err, backoff.ErrSilent)
}

// successor returns the replica on node to.
func (m *Manager) successor(p metastore.Partition, at TopicPartition, to raftlog.NodeID) (storage.ReplicaID, error) {
	for _, have := range p.Replicas {
		if have.Node == to {
			return have.Replica, nil
		}
	}

	_, isNew := p.On(to)
	if isNew && m.waitsForThirdNode(p) {
		return 0, raftlog.Refused(fmt.Errorf("topic: the replica of %v on %s has no vote until a third node joins", at, m.nameOf(to)))
	}
	if isNew {
		return 0, raftlog.Retry(fmt.Errorf("topic: the replica of %v on %s is still catching up", at, m.nameOf(to)))
	}
	return 0, raftlog.Refused(wire.WithoutOutcome(fmt.Errorf("%w: %s has no replica of %v", ErrNoReplica, m.nameOf(to), at)))
}

// tryTransfer sends one request to the presumed leader.
func (m *Manager) tryTransfer(ctx context.Context, a address, p metastore.Partition, r storage.ReplicaID) error {
	to := m.leaderOf(a, p)
	switch {
	case to.local != nil:
		return to.local.handOver(ctx, r)
	case to.node == 0:
		return &raftlog.NotLeaderError{Group: p.Group}
	}

	response, err := m.call(ctx, to.node, wire.MethodTransfer, wire.EncodeTransfer(a, r), 0)
	if err == nil {
		_, err = request.DecodeResponse(response)
	}
	if err == nil {
		m.noteRoute(a, p, local.NodeOf(p, r), nil)
		return nil
	}
	m.noteRoute(a, p, to.node, err)
	return err
}

// handOver transfers leadership to another replica and waits until it leads.
func (r *replica) handOver(ctx context.Context, to storage.ReplicaID) error {
	before := r.Lead.Load()
	if !before.Role.IsLeader() {
		return &raftlog.NotLeaderError{
			Group:  r.Where().Group,
			Leader: before.Leader,
			Node:   local.NodeOf(r.Where(), before.Leader),
		}
	}
	if r.ID == to {
		return nil
	}

	err := r.Group.TransferLeadership(ctx, to)
	switch {
	case errors.Is(err, raftlog.ErrTransferFailed), errors.Is(err, raftlog.ErrNoTarget):
		return raftlog.Retry(fmt.Errorf("%w: %w", ErrNotTransferred, wire.WithoutOutcome(err)))
	case err != nil:
		return err
	}

	for {
		changed := r.Changed.Wait()
		switch now := r.Lead.Load(); {
		case now.Failed != nil:
			return raftlog.Unknown(wire.WithoutOutcome(now.Failed))
		case now.Leader == to && now.Term > before.Term:
			return nil
		case now.Leader != 0 && now.Term > before.Term:
			return fmt.Errorf("%w: %v became leader instead", ErrNotTransferred, now.Leader)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return raftlog.UnknownCause(ctx)
		}
	}
}

func (m *Manager) serveTransfer(ctx context.Context, r *replica, _ byte, body []byte) ([]byte, error) {
	to, err := wire.DecodeTransfer(body)
	if err == nil {
		err = r.handOver(ctx, to)
	}
	if err != nil {
		return nil, err
	}
	return wire.ResponseHead(0), nil
}
