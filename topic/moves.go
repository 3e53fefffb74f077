package topic

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/local"
	"github.com/stelelog/stele/topic/internal/move"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/wire"
)

// MovePhase is how far a move is.
type MovePhase uint8

const (
	// MoveStarted: it is wanted, and the new replica is not part of the group.
	MoveStarted MovePhase = 1
	// MoveFills: the new replica learns, and gets what the others have.
	MoveFills MovePhase = 2
	// MoveSwaps: it has all, and takes the old one's place.
	MoveSwaps MovePhase = 3
	// MoveFinished: it has it, and the old one is set aside.
	MoveFinished MovePhase = 4
	// MoveCancelled: the new replica is taken out of the group again, or was.
	MoveCancelled MovePhase = 5
)

func (p MovePhase) String() string { return move.Phase(p).String() }

// MoveProgress is how far a move is, as the partition's leader on this node sees
// it.
type MoveProgress struct {
	TopicPartition
	Incarnation storage.Incarnation
	From        raftlog.NodeID // 0: the partition gets one more replica
	To          raftlog.NodeID // 0: the replica is removed without a replacement
	Phase       MovePhase
	Why         string        // what comes next, or what is waited for
	Missing     storage.Index // entries that the new replica does not have yet
}

// MoveStatus is a move that is under way.
type MoveStatus struct {
	MoveProgress                   // Phase 0: the partition's leader is on another node, which knows
	Group        storage.GroupID   // of the partition
	Replica      storage.ReplicaID // that is to come
	Started      time.Time         // by the clock of the metadata's leader then
	Stuck        bool              // it has made no progress for a while; see metastore.Target
}

// moveBoard is what this node's leaders say of their moves.
type moveBoard struct {
	mu    sync.Mutex
	known map[address]MoveProgress

	telling sync.Mutex // held while OnMove runs
}

// Moves returns the moves that are under way in the cluster, as this node knows
// them (stale).
func (m *Manager) Moves() []MoveStatus {
	var all []MoveStatus
	for _, mv := range m.cfg.Meta.Moves() {
		t, err := m.cfg.Meta.TopicByIncarnation(mv.Incarnation)
		if err != nil {
			continue
		}
		s := MoveStatus{MoveProgress: progressOf(&t, &mv), Group: mv.Group, Replica: mv.Target.Add.Replica, Started: mv.Target.Started.Time(), Stuck: mv.Target.Stuck}
		m.moves.mu.Lock()
		if p, ok := m.moves.known[address{Incarnation: mv.Incarnation, Partition: mv.Partition}]; ok && p.To == s.To {
			s.MoveProgress = p
		}
		m.moves.mu.Unlock()
		all = append(all, s)
	}
	return all
}

// progressOf says what a move is about.
func progressOf(t *metastore.Topic, mv *metastore.Move) MoveProgress {
	p := MoveProgress{
		TopicPartition: TopicPartition{t.Name, mv.Partition}, Incarnation: mv.Incarnation, To: mv.Target.Add.Node,
	}
	if uint(mv.Partition) < uint(len(t.Partitions)) {
		p.From = local.NodeOf(t.Partitions[mv.Partition], mv.Target.Remove)
	}
	return p
}

// noteMove says how far a move is, if it is farther than it was.
func (m *Manager) noteMove(r *local.Replica, phase move.Phase, why string, missing storage.Index) {
	place := r.Where()
	if place.Target == nil || phase == 0 {
		return
	}
	p := MoveProgress{
		TopicPartition: TopicPartition{r.Name, r.Partition}, Incarnation: r.Incarnation,
		From: local.NodeOf(place, place.Target.Remove), To: place.Target.Add.Node,
		Phase: MovePhase(phase), Why: why, Missing: missing,
	}
	if !m.moves.note(r.Address, p) {
		return
	}
	r.Logger(m.cfg.Logger).Debug("a move goes on", zap.Stringer("phase", p.Phase), zap.Stringer("to", p.To), zap.String("why", p.Why))
	if m.cfg.OnMove != nil {
		m.moves.telling.Lock()
		defer m.moves.telling.Unlock()
		m.cfg.OnMove(p)
	}
}

// note notes how far a move is, and reports whether it is another phase.
func (b *moveBoard) note(a address, p MoveProgress) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	last, ok := b.known[a]
	if b.known == nil {
		b.known = map[address]MoveProgress{}
	}
	b.known[a] = p
	return !ok || last.Phase != p.Phase || last.To != p.To
}

// keep drops what was said of moves that are not this node's to lead any more.
func (b *moveBoard) keep(led map[address]bool) {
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

// MoveReplica has the replica of a partition that one node holds replaced by one
// on another node. It returns when that is decided; the partition's leader
// carries it out, as it does for moves that are planned, and goes on serving
// meanwhile. from 0: the partition gets one more replica, if it has fewer than its
// topic is to have.
//
// Errors: those of metastore.Store.StartMove, metastore.ErrTopicNotFound,
// *NoPartitionError; ErrNoReplica (Refused) if from holds none;
// ErrEnoughReplicas (Refused); ErrNoMajority (Retry).
func (m *Manager) MoveReplica(ctx context.Context, at TopicPartition, from, to raftlog.NodeID) error {
	return m.perform(ctx, func(ctx context.Context) error { return m.moveReplica(ctx, at, from, to) }, "move %v from %v to %v", at, from, to)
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
		return raftlog.Refused(wire.WithoutOutcome(fmt.Errorf("%w: %v holds none of %v", ErrNoReplica, from, at)))
	}
	if want := int(t.Config.Replicas); from == 0 && len(p.Replicas) >= want {
		return fmt.Errorf("%w: %d", ErrEnoughReplicas, want)
	}
	if pl := newPlanner(m.cfg.Meta.Members(), []metastore.Topic{t}); p.Target == nil && !pl.hasQuorum(&pl.parts[at.Partition], -1) {
		return ErrNoMajority
	}
	_, err = m.cfg.Meta.StartMove(ctx, request) // of this generation: they are still as many
	return err
}

const (
	// planEvery is how long the planner waits after what it wanted was refused.
	planEvery = time.Second
	// planAfter is how long it lets changes of the metadata pass before it looks:
	// there may be many at once, and a look may be at all partitions.
	planAfter = 200 * time.Millisecond
)

// planMoves begins the moves that Planned says, on the node that leads the
// metadata. It looks when the metadata change, and after each change that it
// makes.
func (m *Manager) planMoves() {
	var memo planMemo
	clock.Loop(m.life, m.cfg.Clock, m.cfg.Meta.CaughtUp(), func() clock.Wake {
		if clock.Sleep(m.life, m.cfg.Clock, planAfter, nil) != nil {
			return clock.Wake{}
		}
		_, changed := m.cfg.Meta.Watch()
		leader, elected := m.cfg.Meta.Leader()
		wake := clock.Wake{On: changed, Or: elected}
		if leader == m.cfg.Node {
			_, wake.After = m.lostNodes(m.cfg.Meta.Members())
			if err := m.plan(&memo); err != nil && m.life.Err() == nil {
				m.cfg.Logger.Debug("a move did not begin", zap.Error(err))
				wake.After = planEvery
			}
		} else {
			memo = planMemo{}
		}
		return wake
	})
}

// plan begins what is planned now. What is refused because the metadata have
// changed is planned anew when this node hears of that.
func (m *Manager) plan(memo *planMemo) error {
	if m.cfg.Meta.ClusterVersion() < 2 {
		return nil
	}
	ctx, cancel := clock.WithTimeout(m.life, m.cfg.Clock, m.cfg.CallTimeout)
	defer cancel()
	if len(m.planned(memo)) == 0 { // most often
		return nil
	}
	if err := m.cfg.Meta.Barrier(ctx); err != nil {
		return err
	}
	for _, p := range m.planned(memo) {
		_, err := m.cfg.Meta.StartMove(ctx, p.MoveRequest)
		if err != nil && !errors.Is(err, metastore.ErrStale) {
			return fmt.Errorf("topic: move %s/%d from %v to %v: %w", p.Topic, p.Partition, p.From, p.To, err)
		}
		if err == nil {
			m.cfg.Logger.Info("a move begins", zap.String("topic", p.Topic), zap.Uint32("partition", p.Partition),
				zap.Stringer("from", p.From), zap.Stringer("to", p.To), zap.Stringer("for", p.Reason))
		}
	}
	return nil
}
