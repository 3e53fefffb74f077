package topic

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/upkeep/move"
	"github.com/stelelog/stele/internal/engine/upkeep/planner"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// MovePhase is the stage of a replica move.
type MovePhase uint8

const (
	// MoveStarted means that the move is recorded, but the new replica is not in the group yet.
	MoveStarted MovePhase = 1
	// MoveFills means that the new replica is a learner and is catching up.
	MoveFills MovePhase = 2
	// MoveSwaps means that the new replica has caught up and is replacing the old one.
	MoveSwaps MovePhase = 3
	// MoveFinished means that the new replica has replaced the old one.
	MoveFinished MovePhase = 4
	// MoveCancelled means that the new replica is being removed again, or has been.
	MoveCancelled MovePhase = 5
)

func (p MovePhase) String() string { return move.Phase(p).String() }

// MoveProgress is the state of a move, as seen by the partition's leader.
type MoveProgress struct {
	TopicPartition
	Incarnation storage.Incarnation
	From        raftlog.NodeID // 0 if the move only adds a replica
	To          raftlog.NodeID // 0 if the move only removes a replica
	Phase       MovePhase
	Why         string        // the next step, or what the move is waiting for
	Missing     storage.Index // number of entries that the new replica lacks
}

// MoveStatus describes a move in progress.
type MoveStatus struct {
	MoveProgress                   // Phase is 0 unless this node leads the partition
	Group        storage.GroupID   // the partition's raft group
	Replica      storage.ReplicaID // the new replica
	Started      time.Time         // by the metadata leader's clock
	Stuck        bool              // it has made no progress for a while; see metastore.Target
}

// moveTracker holds the progress of the moves that this node leads.
type moveTracker struct {
	cfg *Config

	mu    sync.Mutex
	known map[address]MoveProgress

	callbackMu sync.Mutex // held while OnMove runs
}

// Moves returns the cluster's moves in progress, according to the local metadata, which may be
// stale.
func (m *Manager) Moves() []MoveStatus {
	var all []MoveStatus
	for _, mv := range m.cfg.Meta.Moves() {
		t, err := m.cfg.Meta.TopicByIncarnation(mv.Incarnation)
		if err != nil {
			continue
		}

		s := MoveStatus{
			MoveProgress: progressOf(&t, &mv),
			Group:        mv.Group,
			Replica:      mv.Target.Add.Replica,
			Started:      mv.Target.Started.Time(),
			Stuck:        mv.Target.Stuck,
		}

		m.moves.mu.Lock()
		if p, ok := m.moves.known[address{Incarnation: mv.Incarnation, Partition: mv.Partition}]; ok && p.To == s.To {
			s.MoveProgress = p
		}
		m.moves.mu.Unlock()
		all = append(all, s)
	}
	return all
}

// progressOf returns the partition, source and destination of a move.
func progressOf(t *metastore.Topic, mv *metastore.Move) MoveProgress {
	p := MoveProgress{
		TopicPartition: TopicPartition{Topic: t.Name, Partition: mv.Partition},
		Incarnation:    mv.Incarnation,
		To:             mv.Target.Add.Node,
	}
	if uint(mv.Partition) < uint(len(t.Partitions)) {
		p.From = local.NodeOf(t.Partitions[mv.Partition], mv.Target.Remove)
	}
	return p
}

// noteProgress records a move's progress and reports a change of phase.
func (b *moveTracker) noteProgress(r *local.Replica, phase move.Phase, why string, missing storage.Index) {
	place := r.Where()
	if place.Target == nil || phase == 0 {
		return
	}

	p := MoveProgress{
		TopicPartition: TopicPartition{Topic: r.Name, Partition: r.Partition},
		Incarnation:    r.Incarnation,
		From:           local.NodeOf(place, place.Target.Remove),
		To:             place.Target.Add.Node,
		Phase:          MovePhase(phase),
		Why:            why,
		Missing:        missing,
	}
	if !b.note(r.Address, p) {
		return
	}

	r.Logger(b.cfg.Logger).Debug("replica move changed phase",
		zap.Stringer("phase", p.Phase),
		zap.String("to", local.NameOf(b.cfg.Meta, p.To)),
		zap.String("why", p.Why))
	if b.cfg.OnMove != nil {
		b.callbackMu.Lock()
		defer b.callbackMu.Unlock()
		b.cfg.OnMove(p)
	}
}

// note records p and reports whether its phase or destination changed.
func (b *moveTracker) note(a address, p MoveProgress) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	last, ok := b.known[a]
	if b.known == nil {
		b.known = map[address]MoveProgress{}
	}
	b.known[a] = p
	return !ok || last.Phase != p.Phase || last.To != p.To
}

// keep forgets the moves that this node no longer leads.
func (b *moveTracker) keep(led map[address]bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for a := range b.known {
		if !led[a] {
			delete(b.known, a)
		}
	}
}

// ErrNoMajority reports that a replica cannot move because too many of its partition's
// nodes are dead or unreachable. It is Retry.
var ErrNoMajority = raftlog.Retry(errors.New("topic: the partition has no majority on live nodes"))

// MoveReplica starts moving a partition's replica from one node to another. It returns once the
// move is recorded. The partition's leader carries it out while it continues to serve. If from
// is 0, a replica is added to a partition that has too few.
//
// It returns the errors of metastore.Store.StartMove, metastore.ErrTopicNotFound,
// *NoPartitionError, ErrNoReplica (Refused) if from has no replica, ErrEnoughReplicas
// (Refused), or ErrNoMajority (Retry).
func (m *Manager) MoveReplica(ctx context.Context, at TopicPartition, from, to raftlog.NodeID) error {
	// The planner may change the partition's preferred leader between the checks and the proposal.
	retrier := request.Retrier{Again: request.On(metastore.ErrStale), Patience: m.cfg.CallTimeout}
	return m.perform(ctx, func(ctx context.Context) error {
		return retrier.Do(ctx, func() error { return m.moveReplica(ctx, at, from, to) })
	}, "move %v from %s to %s", at, m.nameOf(from), m.nameOf(to))
}

func (m *Manager) moveReplica(ctx context.Context, at TopicPartition, from, to raftlog.NodeID) error {
	if err := m.barrier(ctx); err != nil {
		return err
	}
	t, err := m.active(ctx, at.Topic)
	if err == nil {
		err = request.CheckPartition(&t, at.Partition)
	}
	if err != nil {
		return err
	}

	p := t.Partitions[at.Partition]
	request := metastore.MoveRequest{Incarnation: t.Incarnation, Partition: at.Partition, Generation: p.Generation, To: to}
	for _, a := range p.Replicas {
		if a.Node == from {
			request.Remove = a.Replica
		}
	}

	if from != 0 && request.Remove == 0 {
		return raftlog.Refused(wire.WithoutOutcome(fmt.Errorf("%w: %s has no replica of %v", ErrNoReplica, m.nameOf(from), at)))
	}
	if want := int(t.Config.Replicas); from == 0 && len(p.Replicas) >= want {
		return fmt.Errorf("%w: %d", ErrEnoughReplicas, want)
	}
	if m.waitsForThirdNode(p) { // a retry would not help
		return raftlog.Refused(fmt.Errorf("topic: %v has a copy on %s already, and moves only once a third node has one too",
			at, m.nameOf(p.Target.Add.Node)))
	}
	if p.Target == nil && !planner.HasMajority(m.cfg.Meta.Members(), t, at.Partition) {
		return ErrNoMajority
	}

	_, err = m.cfg.Meta.StartMove(ctx, request) // fails if the partition changed since the checks above
	return err
}

// waitsForThirdNode reports whether the second replica of p is on an observer, and has no vote until a node joins.
// On any other member, the wait ends by itself.
func (m *Manager) waitsForThirdNode(p metastore.Partition) bool {
	if p.Target == nil || !p.Target.Waits {
		return false
	}

	to, _ := m.cfg.Meta.Member(p.Target.Add.Node) // an unknown node is no observer
	return to.Liveness.Observer
}
