package partition

import (
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/compact"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

func (s *State) Compaction() *compact.State {
	return s.Machine(ext.Compaction).(*compact.State)
}

// applyCompaction applies a compaction command, including its effects on the log. Even a refused
// OpBegin starts a segment, so that the entry's verdict in the log does not depend on the
// compaction state.
func (s *State) applyCompaction(b batch.Batch) Decision {
	c := batch.CompactionOf(b.Bytes())
	op := c.Op
	if op == compact.OpDrop {
		return s.dropCompaction(c.Revision)
	}

	// A hold may have been placed since the pass began, on records that the pass has dropped.
	if op == compact.OpFinish && s.HoldOffset() < s.Compaction().Pending.Clean {
		return Decision{Verdict: storage.VerdictControl, Base: s.next, Err: compact.ErrStale}
	}

	d := s.applyCommand(b)
	if op == compact.OpBegin {
		d.Verdict = storage.VerdictBoundary
	}
	if start, ok := d.value.(storage.LogStart); ok {
		d.start = start
		s.noteCompactionOutput()
	}
	return d
}

// dropCompaction removes the compaction state, unless a record that is served depends on it. It
// starts a segment in any case, so that the segments of the last compaction pass can be removed.
func (s *State) dropCompaction(revision storage.Index) Decision {
	d := Decision{Verdict: storage.VerdictBoundary, Base: s.next, Err: compact.ErrStale}
	if state := s.Compaction(); state.Revision == revision && s.timeline.start >= state.Current.Cut {
		s.machines[ext.Compaction] = nil
		s.timeline.compacted = nil
		d.Err = nil
		d.snapshot = true
	}
	return d
}

// Clean returns the offset below which no key has more than one record.
func (s *State) Clean() storage.Offset { return max(s.Compaction().Current.Clean, s.timeline.start) }

// HasSurvivors reports whether the log is known to hold records that a compaction pass kept. It
// does no I/O.
func (p *Partition) HasSurvivors() bool {
	t := p.published.Load()
	return t != nil && t.compacted != nil
}

// UseReserve sets whether a full disk accepts the entries of a compaction pass from this replica.
func (p *Partition) UseReserve(use bool) { p.inReserve.Store(use) }

// FreesSpace implements raftlog.GroupOptions.FreesSpace. Tombstones lead to the removal of records, and so do the
// passes that UseReserve allows.
func (p *Partition) FreesSpace(entry []byte) bool {
	if batch.Of(entry).Feature() == ext.Compaction {
		return p.inReserve.Load()
	}
	return p.Compacted() && onlyTombstones(entry)
}

// onlyTombstones reports whether an entry is a batch whose records all delete their keys.
func onlyTombstones(entry []byte) bool {
	b, _, err := batch.Read(entry)
	if err != nil || b.Kind() != record.KindData {
		return false
	}

	var records batch.Records
	for records.Reset(b); records.Next(); {
		if r := records.Keyed(); r.Key == nil || !r.Tombstone {
			return false
		}
	}
	return records.Err() == nil
}

// noteCompactionOutput stores the output of the last compaction pass in the timeline, where
// readers find it.
func (s *State) noteCompactionOutput() {
	if g := s.Compaction().Current; g.Begin != 0 {
		s.timeline.compacted = &g
	}
}

// readCompacted reads batches of a compacted partition from f.Next into f, and advances f.Next.
func (p *Partition) readCompacted(f *Fetched, maxBytes int) error {
	for {
		t, err := p.timeline()
		if err != nil && f.Next < p.group.Log().StartOffset() {
			return err
		}
		if err = p.ReadGeneration(t.compacted, f, maxBytes); err == nil {
			return nil
		}
		if now := p.published.Load(); now == nil || now.compacted == t.compacted {
			return err
		}
		// A compaction pass has finished, and removed the segment that was being read.
	}
}

// ReadGeneration reads batches from f.Next into f, using g, the output of a compaction pass, which
// may be nil. The first batch may begin after f.Next.
func (p *Partition) ReadGeneration(g *compact.Generation, f *Fetched, maxBytes int) error {
	if g == nil || f.Next >= g.Cut {
		err := p.readLog(f, maxBytes)
		if errors.As(err, new(*storage.OutOfRangeError)) {
			return compact.ErrStale // the records have moved; they have not expired
		}
		return err
	}

	index := g.Find(f.Next)
	entries, err := p.group.Log().Entries(index, index+1, 1)
	if err != nil {
		return err
	}

	data := f.Buf[:0]
	next := f.Next
	for rest := batch.CompactionOf(entries[0].Data).Batches; len(rest) > 0; {
		var b batch.Batch
		if b, rest, err = batch.Read(rest); err != nil {
			return wire.WithoutOutcome(err)
		}
		if len(data) > 0 && len(data)+len(b.Bytes()) > maxBytes {
			break
		}
		if b.End() > next {
			data = append(data, b.Bytes()...)
			next = b.End()
		}
	}

	if len(data) == 0 {
		return fmt.Errorf("entry %d has no records from offset %d", index, f.Next)
	}

	f.Buf = data
	f.Data = data[:len(data):len(data)]
	f.Next = next
	f.HighWatermark = max(f.HighWatermark, g.Cut) // g may be newer than the watermark
	return nil
}

// batchFrom returns the first batch of a compacted partition that ends after an offset.
func (p *Partition) batchFrom(at storage.Offset) (batch.Batch, error) {
	f := Fetched{Next: at, HighWatermark: p.group.Log().NextOffset()}
	if err := p.readCompacted(&f, 1); err != nil {
		return batch.Batch{}, err
	}
	b, _ := batch.Split(f.Data)
	return b, nil
}

// searchCompacted returns as found the first offset in [start, end) appended at or after stamp, or
// end. The range may have gaps. older is the offset after the last record appended before stamp;
// with an error it is a lower bound.
func (p *Partition) searchCompacted(stamp int64, start, end storage.Offset) (older, found storage.Offset, err error) {
	found = end
	for start < end {
		middle := start + (end-start)/2
		switch b, err := p.batchFrom(middle); {
		case err != nil:
			return start, 0, p.fetchError(err, middle, end)
		case b.BaseOffset() >= end:
			end = middle
		case b.Stamp() < stamp:
			start = b.End()
		default:
			found = max(start, b.BaseOffset())
			end = min(middle, found)
		}
	}
	return min(start, found), found, nil
}
