package topic

import (
	"context"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/compact"
	"github.com/stelelog/stele/topic/internal/ext"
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
	oldest       int64 // stamp of the first record; 0 until the worker has read it
}

// enableCompaction must be called before r's group is opened.
func (m *Manager) enableCompaction(r *replica, tombstoneAge time.Duration) {
	r.part.compacted = true
	r.compaction = &compactedLog{m: m, r: r, tombstoneAge: tombstoneAge}
	w := &m.compactor
	w.started.Do(func() {
		w.Env, w.Partitions = m.env, m.compactedLeaders
		w.Limits = compact.LimitsFor(2 * int64(r.part.cfg.MaxPendingBytes))
		w.Sending = func() bool { return len(m.filling) > 0 }
		extHost{m}.Go(w.Run)
	})
}

func (m *Manager) compactedLeaders() (all []compact.Partition) {
	for _, r := range m.allReplicas() {
		if l := r.compaction; l != nil && !r.shut.Load() {
			// A staged partition may end with a hole, which a pass could not cover.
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
	err := p.viewState(func(s *partitionState) { f.State, f.End, f.Hold = *s.compaction(), s.next, s.holdOffset() })
	if err != nil {
		return f, err
	}
	if f.Current.Begin == 0 {
		if log.NextOffset() == 0 {
			return compact.Facts{}, nil
		}
		if l.oldest == 0 {
			if l.oldest, _, err = p.stampAt(0); err != nil {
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
func (l *compactedLog) walk(ctx context.Context, r compact.Range, visit func(Batch, *BatchRecords) (bool, error)) error {
	records := l.m.builders.walk()
	defer l.m.builders.endWalk(records)
	for f := (Fetched{Next: r.From, HighWatermark: l.r.Group.Log().NextOffset()}); f.Next < r.To; {
		if ctx.Err() != nil || !l.r.Leads() {
			return compact.ErrStale
		}
		if err := l.r.part.readGeneration(r.In, &f, readBytes); err != nil {
			return err
		}
		for rest := f.Data; len(rest) > 0; {
			var b Batch
			if b, rest = splitBatch(rest); b.BaseOffset() >= r.To {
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

// nextIn advances to the next record in r.
func (it *BatchRecords) nextIn(r compact.Range) bool {
	for it.Next() {
		if it.Offset() >= r.From {
			return it.Offset() < r.To
		}
	}
	return false
}

func (it *BatchRecords) keyed() compact.Record {
	return compact.Record{Offset: it.Offset(), Key: it.record.Key, Tombstone: it.record.Value == nil}
}

func (l *compactedLog) Scan(ctx context.Context, r compact.Range, visit func(compact.Record) bool) error {
	return l.walk(ctx, r, func(_ Batch, it *BatchRecords) (bool, error) {
		for it.nextIn(r) {
			if !visit(it.keyed()) {
				return false, nil
			}
		}
		return true, it.Err()
	})
}

func (l *compactedLog) Filter(ctx context.Context, r compact.Range, o compact.Origin, keep func(compact.Record) bool, emit func([]byte, storage.Offset) error) error {
	builder, origin := l.m.builders.get(time.Time{}), o.Encode()
	defer l.m.builders.put(builder)
	return l.walk(ctx, r, func(b Batch, it *BatchRecords) (bool, error) {
		builder.Reset(time.Time{}) // a zero timestamp stays zero
		var base storage.Offset
		for it.nextIn(r) {
			if !keep(it.keyed()) {
				continue
			}
			if builder.count == 0 {
				base = it.Offset()
			}
			builder.count = uint32(it.Offset() - base)
			builder.Append(it.Record())
		}
		if it.Err() != nil || builder.count == 0 {
			return true, it.Err()
		}
		builder.stamp = b.Stamp()
		out := Batch{builder.Build(BatchInfo{Incarnation: b.Incarnation(), Codec: b.Codec()})}.withClause(clauseCompacted, origin)
		out.setBaseOffset(base)
		if err := out.checkHeader(); err != nil { // it is about to become the only copy
			return false, err
		}
		return true, emit(out.data, out.end())
	})
}

func (l *compactedLog) Propose(ctx context.Context, c compact.Command) error {
	ctx, cancel := clock.WithTimeout(ctx, l.m.cfg.Clock, l.m.cfg.CallTimeout)
	defer cancel()
	err := l.m.commit(ctx, l.r, newCommand(l.r.Incarnation, ext.Compaction, c.Encode(), l.m.stampClock.Now()))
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
