package topic

import (
	"cmp"
	"context"
	"sync"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/compact"
	"github.com/stelelog/stele/internal/engine/partition"
	"github.com/stelelog/stele/storage"
)

// A compactor starts a manager's compaction worker when it is first needed.
type compactor struct {
	compact.Worker
	started sync.Once
}

// compactedLog is a replica of a topic that is or was compacted. It implements compact.Log.
type compactedLog struct {
	*partition.PassLog
	m   *Manager
	r   *replica
	job compact.Job
}

// enableCompaction registers r with the compaction worker, for as long as r is open.
func (m *Manager) enableCompaction(r *replica) *compactedLog {
	if l := r.compaction.Load(); l != nil {
		return l
	}

	r.part.EnableCompaction()
	r.compaction.CompareAndSwap(nil, &compactedLog{PassLog: r.part.PassLog(r.Leads), m: m, r: r})

	w := &m.compactor
	w.started.Do(func() {
		w.Env = m.env
		w.Partitions = m.compactedLeaders
		w.Limits = compact.LimitsFor(2 * int64(r.part.Config().MaxPendingBytes))
		w.Sending = func() bool { return len(m.copySlots) > 0 }
		extHost{m}.Go(w.Run)
	})
	return r.compaction.Load()
}

func (m *Manager) compactedLeaders() (all []compact.Partition) {
	for _, r := range m.allReplicas() {
		if l := r.compaction.Load(); l != nil && !r.shut.Load() {
			// A partition being restored may end with offsets without records, which compaction
			// cannot handle.
			if _, err := r.activeTerm(); err == nil && !m.isStaged(r) {
				all = append(all, compact.Partition{Log: l, Job: &l.job, Replica: &r.Replica, UseReserve: r.part.UseReserve})
			}
		}
	}
	return all
}

// policy returns the topic's settings, by the local metadata.
func (l *compactedLog) policy() (compact.Policy, error) {
	t, err := l.m.cfg.Meta.TopicByIncarnation(l.r.Incarnation)
	c := &t.Config
	return compact.Policy{
		Off:          !c.Compact,
		TombstoneAge: c.TombstoneAge,
		MinLag:       c.MinCompactionLag,
		MaxLag:       c.MaxCompactionLag,
		RetainBytes:  c.Retention.Bytes,
		ErasureStep:  l.m.erasureStep(),
	}, err
}

func (l *compactedLog) Facts() (compact.Facts, error) {
	policy, err := l.policy()
	if err != nil || l.r.shut.Load() {
		return compact.Facts{}, cmp.Or(err, compact.ErrStale)
	}
	f, err := l.Gather(policy, storage.Offset(l.job.Wanted.Load()))
	f.Hold = min(f.Hold, l.m.archiveHold(l.r))
	return f, err
}

func (l *compactedLog) Expire(ctx context.Context, before storage.Offset) error {
	ctx, cancel := clock.CancelAfter(ctx, l.m.cfg.CallTimeout)
	defer cancel()
	return l.m.commit(ctx, l.r, batch.NewExpire(l.r.Incarnation, before, false, l.r.now()))
}

// mayFinish makes sure that compaction was still on after the running pass began, so that no record
// written since it was turned off is removed.
func (l *compactedLog) mayFinish(ctx context.Context) error {
	if err := l.m.barrier(ctx); err != nil {
		return err
	}
	if policy, err := l.policy(); err != nil || policy.Off {
		return cmp.Or(err, compact.ErrStale)
	}
	return l.m.saveBoundaries(ctx, l.r)
}

func (l *compactedLog) Propose(ctx context.Context, c compact.Command) error {
	ctx, cancel := clock.CancelAfter(ctx, l.m.cfg.CallTimeout)
	defer cancel()

	if c.Op == compact.OpFinish {
		if err := l.mayFinish(ctx); err != nil {
			return err
		}
	}

	err := l.m.commit(ctx, l.r, batch.NewCommand(l.r.Incarnation, ext.Compaction, c.Encode(), l.r.now()))
	if err == nil {
		l.m.compactor.Copied.Add(uint64(len(c.Batches)))
	}
	return err
}

// failure returns why the leader's last compaction attempt failed, or nil. l may be nil.
func (l *compactedLog) failure() error {
	if l != nil && l.r.Leads() {
		if err := l.job.Failure.Load(); err != nil {
			return *err
		}
	}
	return nil
}
