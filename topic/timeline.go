package topic

import (
	"encoding/binary"
	"math"
	"slices"
	"time"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/compact"
)

// A timeline is the part of a partition's state that readers need: which records
// have expired and which append stamps were corrected. Copies share the
// corrections slice, so it is never modified in place.
type timeline struct {
	start       storage.Offset // records below it have expired
	corrections []correction   // by strictly increasing end, all above start

	compacted *compact.Generation // nil before the first pass; saved with the compaction state
}

// A correction records that a partition's append time was set back because it
// was in the future. Stamps are sorted between two corrections.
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

// lastRun returns the offset from which no record is expired or corrected.
func (t timeline) lastRun() storage.Offset {
	if n := len(t.corrections); n > 0 {
		return t.corrections[n-1].end
	}
	return t.start
}

// A runSearch returns the first offset in [start, end) stamped at or after stamp,
// or end. The stamps in the range are sorted. With an error it returns a lower
// bound of that offset.
type runSearch func(stamp int64, start, end storage.Offset) (storage.Offset, error)

// search is a runSearch over a range that may contain corrections. Those that are
// not trusted only separate sorted runs.
func (t timeline) search(stamp int64, start, end storage.Offset, trusted func(correction) bool, in runSearch) (storage.Offset, error) {
	for _, c := range t.corrections {
		if c.to < stamp && trusted(c) {
			start = max(start, min(c.end, end))
		}
	}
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

// newExpire returns the entry that expires the records below start. If roll is
// set, the entry also starts a new segment.
func newExpire(incarnation storage.Incarnation, start storage.Offset, roll bool, now time.Time) []byte {
	body := binary.LittleEndian.AppendUint64(appendFlag(nil, roll), uint64(start))
	b := newBatch(KindExpire, BatchInfo{Incarnation: incarnation}, body)
	b.setStamp(now.UnixMilli())
	return b.data
}

// newRewind returns the entry that sets the partition's append time back to now.
func newRewind(incarnation storage.Incarnation, provisional bool, now time.Time) []byte {
	b := newBatch(KindRewind, BatchInfo{Incarnation: incarnation}, appendFlag(nil, provisional))
	b.setStamp(now.UnixMilli())
	return b.data
}

// checkTimeEntry validates a KindExpire or KindRewind batch.
func (b Batch) checkTimeEntry() error {
	size := expireSize
	if b.Kind() == KindRewind {
		size = rewindSize
	}
	if b.Count() != 0 || b.recordsSize() != 0 || b.Codec() != CodecNone || len(b.data) != size {
		return corrupt("batch of kind %d has %d bytes and %d records", b.Kind(), len(b.data), b.Count())
	}
	if b.data[offFlag] > 1 {
		return corrupt("batch of kind %d has flag %d", b.Kind(), b.data[offFlag])
	}
	return nil
}

func (s *partitionState) applyExpire(b Batch) decision {
	start := binary.LittleEndian.Uint64(b.data[offExpireOffset:])
	if start > uint64(s.next) {
		return s.refuse(corrupt("expiry offset %d is beyond the end %d", start, s.next))
	}
	if err := s.closing.refuses(); err != nil && !s.closing.sealed {
		return s.refuse(err)
	}
	// Only the first expiry writes a side file; see readTimeline.
	d := decision{verdict: storage.VerdictControl, base: s.next, snapshot: s.timeline.start == 0}
	s.timeline.advance(min(storage.Offset(start), s.holdOffset()))
	if b.data[offFlag] == 1 {
		d.verdict = storage.VerdictBoundary
	}
	return d
}

func (s *partitionState) applyRewind(b Batch) decision {
	d := decision{verdict: storage.VerdictControl, base: s.next}
	from := s.producers.now
	s.producers.Rewind(b.Stamp())
	if t := &s.timeline; s.producers.now < from && s.next > t.lastRun() {
		c := correction{end: s.next, from: from, to: s.producers.now, provisional: b.data[offFlag] == 1}
		t.corrections = append(slices.Clip(t.corrections), c)
		d.snapshot = true
	}
	return d
}

// append encodes t for a side file; see producers_snapshot.go.
func (t timeline) append(buf []byte) []byte {
	buf = binary.AppendUvarint(buf, uint64(t.start))
	buf = binary.AppendUvarint(buf, uint64(len(t.corrections)))
	for _, c := range t.corrections {
		buf = binary.AppendUvarint(buf, uint64(c.end))
		buf = binary.AppendUvarint(buf, uint64(c.from))
		buf = binary.AppendUvarint(buf, uint64(c.to))
		buf = appendFlag(buf, c.provisional)
	}
	return buf
}

// timeline decodes the non-zero timeline of a partition that ends at next.
func (c *cursor) timeline(next storage.Offset) timeline {
	t := timeline{start: c.offset()}
	for n := c.Uvarint(); n > 0 && !c.Failed(); n-- {
		x := correction{end: c.offset(), from: int64(c.UvarintMax(math.MaxInt64)), to: int64(c.UvarintMax(math.MaxInt64)), provisional: c.UvarintMax(1) == 1}
		if x.end <= t.lastRun() || x.to >= x.from {
			c.Fail(errInvalidField)
		}
		t.corrections = append(t.corrections, x)
	}
	if t.isZero() || t.lastRun() > next {
		c.Fail(errInvalidField)
	}
	return t
}
