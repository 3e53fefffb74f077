package partition

import (
	"context"
	"time"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/compact"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/storage"
)

// passReadBytes is what a compaction pass reads at a time.
const passReadBytes = 1 << 20

// A PassLog reads a partition's log for compaction. It implements the reading methods of
// compact.Log, and is not safe for concurrent use.
type PassLog struct {
	p     *Partition
	leads func() bool

	commands map[storage.Index]commandSize // by the entry at which counting began

	oldest struct { // the first record, until the first compaction pass
		offset storage.Offset
		stamp  int64
	}
	young struct { // the last result of FirstYoung
		offset storage.Offset
		lag    time.Duration
		at     int64
	}
}

// A commandSize is the size of the commands in a segment before an entry.
type commandSize struct {
	next  storage.Index
	bytes int64
}

// PassLog returns a log whose reads end when leads reports false.
func (p *Partition) PassLog(leads func() bool) *PassLog { return &PassLog{p: p, leads: leads} }

// FirstYoung returns the first offset below end that was appended less than lag ago, or end.
func (p *Partition) FirstYoung(lag time.Duration, end storage.Offset) (storage.Offset, error) {
	if lag == 0 {
		return end, nil
	}
	start, err := p.firstOffset()
	o := wire.Offsets{Start: min(start, end), End: end}
	if err == nil {
		err = p.Since(&o, p.Cutoff(lag))
	}
	return o.At, err
}

// Gather collects the offsets, sizes and times that decide whether and how to compact the partition
// under a policy.
func (l *PassLog) Gather(policy compact.Policy, wanted storage.Offset) (compact.Facts, error) {
	log := l.p.group.Log()
	f := compact.Facts{
		Policy: policy,
		Wanted: wanted,
		Now:    l.p.Cutoff(policy.TombstoneAge) + policy.TombstoneAge.Milliseconds(),
	}

	err := l.p.ViewState(func(s *State) {
		f.State = *s.Compaction()
		f.Active = s.machines[ext.Compaction] != nil
		f.End = s.next
		f.Hold = s.HoldOffset()
		f.Start = s.timeline.first(log.StartOffset())
		f.Unrecorded = f.Start > s.timeline.start
	})
	if err != nil {
		return f, err
	}

	if err := l.addTimes(&f); err != nil {
		return f, err
	}

	segments, err := log.Segments()
	for _, s := range segments {
		if s.First >= f.Current.Begin {
			f.Segments = append(f.Segments, s)
			f.LogBytes += s.Bytes
		}
	}
	if err == nil && f.Active && f.RetainBytes > 0 && f.LogBytes > f.RetainBytes {
		err = l.discountCommands(&f)
	}
	return f, err
}

// discountCommands subtracts from the sizes of f.Segments the commands that follow the output of
// the last finished compaction pass. They include records copied by unfinished passes, which must
// not make retention delete others.
func (l *PassLog) discountCommands(f *compact.Facts) error {
	var first storage.Index
	if n := len(f.Current.Extents); n > 0 {
		first = f.Current.Extents[n-1].Entry + 1
	}

	counted := map[storage.Index]commandSize{}
	for i := range f.Segments {
		from := max(f.Segments[i].First, first)
		to := l.p.group.Log().Position().LastIndex + 1
		if i+1 < len(f.Segments) {
			to = f.Segments[i+1].First
		}

		size := l.commands[from]
		bytes, err := l.p.CommandBytes(max(size.next, from), to)
		if err != nil {
			return err
		}
		counted[from] = commandSize{to, size.bytes + bytes}
		f.Segments[i].Bytes = max(f.Segments[i].Bytes-counted[from].bytes, 0)
	}

	l.commands = counted
	return nil
}

// addTimes fills in the facts that depend on append times, and reads them only if they may
// have changed.
func (l *PassLog) addTimes(f *compact.Facts) (err error) {
	end := min(f.End, l.p.group.Log().NextOffset()) // the state runs ahead of the log
	if f.Start >= end || f.Off {
		f.Young = f.End - f.Start
		return nil
	}

	o := &l.oldest
	if f.Current.Begin == 0 {
		if o.stamp == 0 || o.offset != f.Start {
			o.offset = f.Start
			o.stamp, _, err = l.p.StampAt(f.Start)
		}
		f.Oldest = o.stamp
	}

	y := &l.young
	if err == nil && f.MinLag > 0 {
		age := time.Duration(f.Now-y.at) * time.Millisecond
		// The offset moves only while there are young records.
		outdated := y.offset < end && (y.offset < f.Wanted || age.Abs() >= min(f.MinLag/10, time.Minute))
		if y.lag != f.MinLag || outdated {
			y.lag = f.MinLag
			y.at = f.Now
			y.offset, err = l.p.FirstYoung(f.MinLag, end)
		}
		f.Young = f.End - y.offset
	}
	return err
}

// walk calls visit for each batch that overlaps r, until it returns false or an error.
func (l *PassLog) walk(ctx context.Context, r compact.Range, visit func(batch.Batch, *batch.Records) (bool, error)) error {
	records := l.p.cfg.Builders.GetRecords()
	defer l.p.cfg.Builders.PutRecords(records)
	for f := (Fetched{Next: r.From, HighWatermark: l.p.group.Log().NextOffset()}); f.Next < r.To; {
		if ctx.Err() != nil || !l.leads() {
			return compact.ErrStale
		}
		if err := l.p.ReadGeneration(r.In, &f, passReadBytes); err != nil {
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

// Scan implements compact.Log.
func (l *PassLog) Scan(ctx context.Context, r compact.Range, visit func(compact.Record) bool) error {
	return l.walk(ctx, r, func(_ batch.Batch, it *batch.Records) (bool, error) {
		for it.NextIn(r) {
			if !visit(it.Keyed()) {
				return false, nil
			}
		}
		return true, it.Err()
	})
}

// Filter implements compact.Log.
func (l *PassLog) Filter(
	ctx context.Context,
	r compact.Range,
	o compact.Origin,
	keep func(compact.Record) bool,
	emit func([]byte, storage.Offset) error,
) error {
	builder := l.p.cfg.Builders.Get(time.Time{})
	origin := o.Encode()
	defer l.p.cfg.Builders.Put(builder)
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

		pieces, err := out.Cut(l.p.cfg.Limit) // b may have been written under a higher limit
		if err != nil {
			return false, err
		}
		for _, piece := range pieces {
			if err := piece.CheckHeader(); err != nil { // it is about to become the only copy
				return false, err
			}
			if err := emit(piece.Bytes(), piece.End()); err != nil {
				return false, err
			}
		}
		return true, nil
	})
}
