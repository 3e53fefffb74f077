package partition

import (
	"errors"
	"time"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/machine/compact"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// A timeline is the part of a partition's state that readers need: which records have expired and
// which append times were corrected. Copies share the corrections slice, so it is never modified in
// place.
type timeline struct {
	start       storage.Offset // records below it have expired
	corrections []correction   // by strictly increasing end, all above start

	compacted *compact.Generation // output of the last compaction pass, or nil; saved with the compaction state
}

// A correction records that a partition's append time was set back because it was in the future.
// Append times are sorted between two corrections.
type correction struct {
	end         storage.Offset // records below it were appended no later than to
	from, to    int64          // Unix ms
	provisional bool           // no second clock confirmed it
}

func (t timeline) isZero() bool { return t.start == 0 && len(t.corrections) == 0 }

// advance expires the records below start.
func (t *timeline) advance(start storage.Offset) {
	t.start = max(t.start, start)
	for len(t.corrections) > 0 && t.corrections[0].end <= t.start {
		t.corrections = t.corrections[1:]
	}
}

// lastRun returns the offset from which no record has expired or had its append time corrected.
func (t timeline) lastRun() storage.Offset {
	if n := len(t.corrections); n > 0 {
		return t.corrections[n-1].end
	}
	return t.start
}

// A runSearch returns the first offset in [start, end) appended at or after stamp, or end. The
// append times in the range are sorted. With an error it returns a lower bound of that offset.
type runSearch func(stamp int64, start, end storage.Offset) (storage.Offset, error)

// search returns the first offset in [start, end) appended at or after stamp, or end, even if
// append times were set back in that range. An untrusted correction does not change append times;
// it only separates two sorted ranges.
func (t timeline) search(stamp int64, start, end storage.Offset, trusted func(correction) bool, in runSearch) (storage.Offset, error) {
	// The records before such a correction are older than stamp, whatever their append times say.
	for _, c := range t.corrections {
		if c.to < stamp && trusted(c) {
			start = max(start, min(c.end, end))
		}
	}

	// The rest is sorted between corrections, so each run is searched in turn.
	for _, c := range t.corrections {
		if c.end <= start || c.end >= end {
			continue
		}
		if at, err := in(stamp, start, c.end); err != nil || at < c.end {
			return at, err
		}
		start = c.end
	}
	return in(stamp, start, end)
}

// publishTimeline makes the applied expiry offset and time corrections visible to readers.
func (p *Partition) publishTimeline(t timeline) {
	if old := p.published.Load(); old == nil || old.start != t.start || old.lastRun() != t.lastRun() || old.compacted != t.compacted {
		p.published.Store(&timeline{t.start, t.corrections, t.compacted})
	}
}

// timeline returns the partition's expiry offset and time corrections, after Bind. If no entry has
// been applied since the replica was opened, the first call reads it from the log. With an error it
// returns the part that could be read.
func (p *Partition) timeline() (timeline, error) {
	if p.published.Load() == nil {
		t, err := readTimeline(p.group.Log(), p.cfg.Incarnation)
		if err == nil {
			p.published.CompareAndSwap(nil, &t)
		} else if p.published.Load() == nil {
			return t, err
		}
	}
	return *p.published.Load(), nil
}

// readTimeline recovers the expiry offset and time corrections from a log. Every correction and the
// first expiry write a snapshot, so entries are replayed only if records have expired.
func readTimeline(log *storage.Log, incarnation storage.Incarnation) (timeline, error) {
	at := log.Position()
	if at.AuxIndex == 0 {
		return timeline{}, nil
	}

	data, err := log.ReadAux(at.AuxIndex)
	if err != nil {
		return timeline{}, err
	}
	state, err := ReadSnapshot(data, incarnation)
	if err != nil {
		return timeline{}, err
	}

	for state.timeline.start > 0 && state.index < at.LastIndex {
		entries, err := log.Entries(state.index+1, at.LastIndex+1, replayBytes)
		if err != nil {
			return state.timeline, err
		}
		for _, e := range entries {
			state.term = e.Term
			state.Apply(e.Index, e.Kind, e.Data)
		}
	}
	return state.timeline, nil
}

// KnownStart returns the first offset that is served, as far as it is known
// without I/O.
func (p *Partition) KnownStart() storage.Offset {
	logStart := p.group.Log().StartOffset()
	t := p.published.Load()
	switch {
	case t != nil:
		return t.first(logStart)
	case p.compacted.Load():
		return 0
	}
	return logStart
}

// first returns the first offset that is served. logStart must have been read before t, because a
// compaction pass is published before it trims the log.
func (t timeline) first(logStart storage.Offset) storage.Offset {
	if t.compacted != nil {
		return t.start
	}
	return max(t.start, logStart)
}

// firstOffset returns the first offset that is served. Corruption may hide the
// latest expiry until it is repaired, but does not block reads of intact records.
func (p *Partition) firstOffset() (storage.Offset, error) {
	logStart := p.group.Log().StartOffset()
	switch t, err := p.timeline(); {
	case err != nil && !errors.As(err, new(*storage.DamageError)):
		return 0, p.fetchError(err, 0, 0)
	case err != nil && p.compacted.Load(): // the corruption may also hide a compaction pass
		return t.start, nil
	default:
		return t.first(logStart), nil
	}
}

// StampAt returns the append time of the batch that contains an offset, and the offset that follows
// the batch.
func (p *Partition) StampAt(at storage.Offset) (stamp int64, next storage.Offset, err error) {
	if p.Compacted() {
		b, err := p.batchFrom(at)
		if err != nil {
			return 0, 0, err
		}
		return b.Stamp(), b.End(), nil
	}

	read, err := p.group.Log().ReadAt(at, 1, nil)
	if err != nil {
		return 0, 0, err
	}
	frame := firstData(read.Frames)
	if frame == nil {
		return 0, 0, batch.Corrupt("no records at offset %d", at)
	}
	return batch.Of(frame.Payload).Stamp(), frame.NextOffset(), nil
}

// StampOf returns the earliest append time that is not before t, in Unix ms.
func StampOf(t time.Time) int64 {
	// The milliseconds of a time that stands for "never", such as time.Unix(math.MaxInt64, 0), would wrap around.
	const maxSeconds = 1 << 52
	if seconds := t.Unix(); seconds > maxSeconds || seconds < -maxSeconds {
		return min(max(seconds, -maxSeconds), maxSeconds) * 1000
	}

	ms := t.UnixMilli()
	if t.After(time.UnixMilli(ms)) {
		ms++
	}
	return ms
}

// offsetSince returns the first offset in [start, end) appended at or after stamp, or end.
// There is no time index to maintain: it is a binary search over the headers of batches.
func (p *Partition) offsetSince(stamp int64, start, end storage.Offset) (storage.Offset, error) {
	if p.Compacted() {
		_, found, err := p.searchCompacted(stamp, start, end)
		return found, err
	}

	reached := func(payload []byte) bool { return batch.Of(payload).Stamp() >= stamp }
	at, err := p.group.Log().Search(start, end, batch.HeaderSize, reached)
	if err != nil {
		return 0, p.fetchError(err, start, end)
	}
	return at, nil
}

// firstData returns the first frame with records, or nil.
func firstData(frames []storage.FrameView) *storage.FrameView {
	for i := range frames {
		if frames[i].Verdict == storage.VerdictData && len(frames[i].Payload) >= batch.HeaderSize {
			return &frames[i]
		}
	}
	return nil
}

// Since sets o.At to the first offset in [o.Start, o.End) that was appended at or after
// stamp, or to o.End. It raises o.Start if records were removed meanwhile.
func (p *Partition) Since(o *wire.Offsets, stamp int64) error {
	t, err := p.timeline()
	if err != nil {
		return p.fetchError(err, o.Start, o.End)
	}
	// A correction made by one clock alone is ignored once that clock reaches the original
	// append times, because it may simply have been slow.
	now := p.cfg.Clock.Now().UnixMilli()
	trusted := func(c correction) bool { return !c.provisional || now < c.from }
	at, err := t.search(stamp, o.Start, o.End, trusted, p.offsetSince)
	var gone *record.OutOfRangeError
	if errors.As(err, &gone) { // trimmed concurrently
		o.Start = min(p.KnownStart(), o.End)
		at, err = t.search(stamp, o.Start, o.End, trusted, p.offsetSince)
	}
	o.At = at
	return err
}
