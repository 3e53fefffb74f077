package topic

import (
	"context"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/batch"
	"github.com/stelelog/stele/topic/internal/compact"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/partition"
)

// A compactor starts a manager's compaction worker when it is first needed.
type compactor struct {
	compact.Worker
	started sync.Once
}

// compactedLog is a replica of a compacted topic. It implements compact.Log.
type compactedLog struct {
	m            *Manager
	r            *replica
	job          compact.Job
	tombstoneAge time.Duration
	oldest       int64 // append time of the first record; 0 until the worker has read it
}

// enableCompaction must be called before r's group is opened.
func (m *Manager) enableCompaction(r *replica, tombstoneAge time.Duration) {
	r.part.EnableCompaction()
	r.compaction = &compactedLog{m: m, r: r, tombstoneAge: tombstoneAge}
	w := &m.compactor
	w.started.Do(func() {
		w.Env, w.Partitions = m.env, m.compactedLeaders
		w.Limits = compact.LimitsFor(2 * int64(r.part.Config().MaxPendingBytes))
		w.Sending = func() bool { return len(m.copySlots) > 0 }
		extHost{m}.Go(w.Run)
	})
}

func (m *Manager) compactedLeaders() (all []compact.Partition) {
	for _, r := range m.allReplicas() {
		if l := r.compaction; l != nil && !r.shut.Load() {
			// A partition being restored may end with offsets without records, which compaction
			// cannot handle.
			if _, err := r.activeTerm(); err == nil && !m.isStaged(r) {
				all = append(all, compact.Partition{Log: l, Job: &l.job, Replica: &r.Replica})
			}
		}
	}
	return all
}

func (l *compactedLog) Facts() (compact.Facts, error) {
	p, log := l.r.part, l.r.Group.Log()
	f := compact.Facts{Wanted: storage.Offset(l.job.Wanted.Load()), Now: l.m.stampClock.Now().UnixMilli(), TombstoneAge: l.tombstoneAge}
	err := p.ViewState(func(s *partition.State) { f.State, f.End, f.Hold = *s.Compaction(), s.End(), s.HoldOffset() })
	if err != nil {
		return f, err
	}
	if f.Current.Begin == 0 {
		if log.NextOffset() == 0 {
			return compact.Facts{}, nil
		}
		if l.oldest == 0 {
			if l.oldest, _, err = p.StampAt(0); err != nil {
				return f, err
			}
		}
		f.Oldest = l.oldest
	}
	segments, err := log.Segments()
	for _, s := range segments {
		if s.First >= f.Current.Begin {
			f.LogBytes += s.Bytes
		}
	}
	return f, err
}

// walk calls visit for each batch that overlaps r, until it returns false or an error.
func (l *compactedLog) walk(ctx context.Context, r compact.Range, visit func(batch.Batch, *batch.Records) (bool, error)) error {
	records := l.m.builders.GetRecords()
	defer l.m.builders.PutRecords(records)
	for f := (partition.Fetched{Next: r.From, HighWatermark: l.r.Group.Log().NextOffset()}); f.Next < r.To; {
		if ctx.Err() != nil || !l.r.Leads() {
			return compact.ErrStale
		}
		if err := l.r.part.ReadGeneration(r.In, &f, readBytes); err != nil {
			return err
		}
		for rest := f.Data; len(rest) > 0; {
			var b batch.Batch
			if b, rest = batch.Split(rest); b.BaseOffset() >= r.To {
				return nil
			}
			records.Reset(b)
			if more, err := visit(b, records); err != nil || !more {
				return err
			}
		}
	}
	return nil
}

func (l *compactedLog) Scan(ctx context.Context, r compact.Range, visit func(compact.Record) bool) error {
	return l.walk(ctx, r, func(_ batch.Batch, it *batch.Records) (bool, error) {
		for it.NextIn(r) {
			if !visit(it.Keyed()) {
				return false, nil
			}
		}
		return true, it.Err()
	})
}

func (l *compactedLog) Filter(ctx context.Context, r compact.Range, o compact.Origin, keep func(compact.Record) bool, emit func([]byte, storage.Offset) error) error {
	builder, origin := l.m.builders.Get(time.Time{}), o.Encode()
	defer l.m.builders.Put(builder)
	return l.walk(ctx, r, func(b batch.Batch, it *batch.Records) (bool, error) {
		builder.Reset(time.Time{}) // a zero timestamp stays zero
		var base storage.Offset
		for it.NextIn(r) {
			if !keep(it.Keyed()) {
				continue
			}
			if builder.Count() == 0 {
				base = it.Offset()
			}
			builder.SkipTo(uint32(it.Offset() - base))
			builder.Append(it.Record())
		}
		if it.Err() != nil || builder.Count() == 0 {
			return true, it.Err()
		}
		builder.SetStamp(b.Stamp())
		out := batch.Of(builder.Build(batch.Info{Incarnation: b.Incarnation(), Codec: b.Codec()})).WithClause(batch.ClauseCompacted, origin)
		out.SetBaseOffset(base)
		if err := out.CheckHeader(); err != nil { // it is about to become the only copy
			return false, err
		}
		return true, emit(out.Bytes(), out.End())
	})
}

func (l *compactedLog) Propose(ctx context.Context, c compact.Command) error {
	ctx, cancel := clock.WithTimeout(ctx, l.m.cfg.Clock, l.m.cfg.CallTimeout)
	defer cancel()
	if c.Op == compact.OpFinish {
		if err := l.m.saveBoundaries(ctx, l.r); err != nil {
			return err
		}
	}
	err := l.m.commit(ctx, l.r, batch.NewCommand(l.r.Incarnation, ext.Compaction, c.Encode(), l.m.stampClock.Now()))
	if err == nil {
		l.m.compactor.Copied.Add(uint64(len(c.Batches)))
	}
	return err
}

// failure returns why the leader's last attempt failed, or nil. l may be nil.
func (l *compactedLog) failure() error {
	if l != nil && l.r.Leads() {
		if err := l.job.Failure.Load(); err != nil {
			return *err
		}
	}
	return nil
}
