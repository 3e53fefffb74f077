package topic

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/upkeep/retention"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// SetRetention changes a topic's retention and returns the topic. On success the change is
// durable on a metadata quorum, and excess records are removed soon after. A longer retention
// does not restore removed records.
//
// It returns metastore.ErrTopicNotFound only after a linearizable read. Other errors are
// metastore.ErrTopicDeleting and *metastore.InvalidError. If ctx ends, the outcome is unknown and
// the call may be repeated.
func (m *Manager) SetRetention(ctx context.Context, name string, r metastore.Retention) (metastore.Topic, error) {
	ctx, cancel, err := m.whileOpen(ctx)
	defer cancel()

	var t metastore.Topic
	if err == nil {
		t, err = m.cleanupTarget(ctx, name, func(c *metastore.TopicConfig) { c.Retention = r })
	}
	if err == nil {
		m.saveBeforeLimit(ctx, &t, r)
		t, err = m.cfg.Meta.SetRetention(ctx, t.Incarnation, r)
	}
	return t, request.Explain(ctx, err, "set the retention of %q", name)
}

// UpdateTopic changes the configuration of the named topic; see [metastore.Store.UpdateTopic].
func (m *Manager) UpdateTopic(ctx context.Context, name string, change func(*metastore.TopicConfig)) (t metastore.Topic, err error) {
	err = m.perform(ctx, func(ctx context.Context) error {
		before, err := m.cleanupTarget(ctx, name, change)
		if err != nil {
			return err
		}

		saving := change
		if change != nil { // the metadata refuses nil
			saving = func(c *metastore.TopicConfig) {
				change(c)
				m.saveBeforeLimit(ctx, &before, c.Retention)
			}
		}
		t, err = m.cfg.Meta.UpdateTopic(ctx, before.Incarnation, saving)
		return err
	}, "update %q", name)
	return t, err
}

// retention fills in the size and retention fields of s.
func (r *replica) retention(s *PartitionStatus) {
	s.LogBytes = r.LogBytes()
	if why := r.Retains.Load(); why != nil && r.Leads() {
		s.RetentionWaits = *why
	}
	if err := r.compaction.Load().failure(); err != nil {
		s.RetentionWaits = "compaction: " + err.Error()
	}
}

// mayRoll implements partition.Config.MayRoll.
func (r *replica) mayRoll(bytes int64) bool {
	if !r.Leads() {
		return false
	}

	// The log of a state machine is trimmed at its snapshots, not by size. A topic that is being restored is a system
	// topic, and a roll would raise the append times of the records that are loaded after it.
	t, err := r.m.cfg.Meta.TopicByIncarnation(r.Incarnation)
	if err != nil || reserved.HoldsMachine(&t) || t.IsSystem() {
		return false
	}
	return bytes >= retention.SmallestSegment(t.Config.Retention.Bytes)
}

func (m *Manager) serveClock(context.Context, *replica, byte, []byte) ([]byte, error) {
	return wire.EncodeClock(m.cfg.Clock.Now()), nil
}

// noteLogStart is called by the group after it has trimmed the replica's log.
func (m *Manager) noteLogStart(r *replica, start storage.LogStart, bytes int64) {
	m.stats.removed.Add(uint64(bytes))
	r.Logger(m.cfg.Logger).Info("retention removed log segments",
		zap.Int64("start", int64(start.Offset)), zap.Int64("bytes", bytes))
}

// retained implements retention.Partition.
type retained struct {
	m *Manager
	r *replica
}

func (m *Manager) retained() (all []retention.Partition) {
	replicas := m.allReplicas()
	parts := make([]retained, len(replicas))
	all = make([]retention.Partition, len(replicas))
	for i, r := range replicas {
		parts[i] = retained{m, r}
		all[i] = &parts[i]
	}
	return all
}

func (p retained) Replica() *local.Replica { return &p.r.Replica }
func (p retained) Start() storage.Offset   { return p.r.part.KnownStart() }

func (p retained) RollEntry() []byte                                  { return p.r.part.RollEntry() }
func (p retained) PayloadAge() (time.Duration, error)                 { return p.r.part.PayloadAge() }
func (p retained) CommandAge() (time.Duration, error)                 { return p.r.part.CommandAge() }
func (p retained) UncompactedAge() (time.Duration, error)             { return p.r.part.UncompactedAge() }
func (p retained) RecordAge(at storage.Offset) (time.Duration, error) { return p.r.part.RecordAge(at) }

func (p retained) Inspect() bool { return p.r.part.Inspect() }

func (p retained) Compaction() (enabled, survivors bool) {
	if survivors = p.r.part.HasSurvivors(); survivors { // a forced recovery may have lost the setting
		p.m.enableCompaction(p.r)
	}
	return p.r.part.Compacted(), survivors
}

func (p retained) Queues() (storage.Offset, bool, error) {
	held, ok, err := p.r.part.QueueHold()
	return min(held, p.m.archiveHold(p.r)), ok, err
}

func (p retained) CommandBytes(from, to storage.Index) (int64, error) {
	return p.r.part.CommandBytes(from, to)
}

func (p retained) RewindDue(provisional bool) ([]byte, error) { return p.r.part.RewindDue(provisional) }

func (p retained) ExpireDue(age time.Duration) ([]byte, error) {
	return p.r.part.ExpireDue(age, p.m.archiveHold(p.r))
}

func (p retained) LogStartEntry(start storage.LogStart) []byte {
	return batch.NewLogStart(p.r.Incarnation, start, p.r.now())
}

func (p retained) Propose(ctx context.Context, entry []byte) {
	m := p.m
	r := p.r
	kind := batch.Of(entry).Kind()

	var err error
	if kind == record.KindLogStart {
		err = m.saveBoundaries(ctx, r)
	}
	if err == nil {
		err = m.commit(ctx, r, entry)
	}

	if err != nil && m.lifetime.Err() == nil {
		r.Logger(m.cfg.Logger).Debug("retention entry failed and will be retried", zap.Error(err))
	}
	if err == nil && kind == record.KindRewind {
		r.Logger(m.cfg.Logger).Warn("corrected append times that were in the future; check the clocks of the nodes")
	}
}
