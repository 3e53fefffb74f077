package partition

import (
	"time"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/storage"
)

// A payloadSearch looks for the first entry of a segment that can hold a user's data: records, or a command.
type payloadSearch struct {
	segment, next storage.Index
	found         bool
	stamp         int64
}

// PayloadAge returns the age of the first records or command in the active segment, or 0 if it has none. It is for
// the retention goroutine, and reads each entry once.
func (p *Partition) PayloadAge() (time.Duration, error) {
	log := p.group.Log()
	s := &p.expiry.payload
	at := log.Position()
	if s.segment != at.SegIndex {
		*s = payloadSearch{segment: at.SegIndex, next: at.SegIndex}
	}

	for at.Exists && !s.found && s.next <= at.LastIndex {
		entries, err := log.Entries(s.next, at.LastIndex+1, 4<<10)
		if err != nil {
			return 0, err
		}
		s.next += storage.Index(len(entries))
		for _, e := range entries {
			b, _, err := batch.Read(e.Data)
			holdsData := err == nil && e.Kind == storage.EntryNormal && (b.Count() > 0 || b.Feature() != 0)
			if holdsData && !s.found {
				s.found = true
				s.stamp = b.Stamp()
			}
		}
	}

	if !s.found {
		return 0, nil
	}
	return p.ageOf(s.stamp), nil
}

// RecordAge returns the age of the record at an offset, which need not be served any more. It is 0 from the end on.
func (p *Partition) RecordAge(at storage.Offset) (time.Duration, error) {
	if at >= p.group.Log().NextOffset() {
		return 0, nil
	}
	stamp, _, err := p.StampAt(at)
	if err != nil {
		return 0, err
	}
	return p.ageOf(stamp), nil
}

// ageOf takes a time in the future for one in the past, so that a wrong clock cannot put erasure off. Such an age
// never decides whether a record is removed.
func (p *Partition) ageOf(stamp int64) time.Duration {
	return p.cfg.Clock.Now().Sub(time.UnixMilli(stamp)).Abs()
}

// CommandAge returns for how long the log of a state machine has held more than the markers of two snapshots, or 0.
func (p *Partition) CommandAge() (time.Duration, error) {
	first := p.group.Log().StartOffset()

	// A trim leaves two markers, or only one if the log was compacted.
	for end := min(first+2, p.group.Log().NextOffset()); first > 0 && first < end; first++ {
		isMarker, err := p.isMarker(first)
		if err != nil {
			return 0, err
		}
		if !isMarker {
			break
		}
	}
	return p.RecordAge(first)
}

// isMarker reports whether a record of a state machine's log commits a snapshot or a load. The second byte of its key
// says so; see the formats of package rsm.
func (p *Partition) isMarker(at storage.Offset) (bool, error) {
	const marker, load = 2, 5

	f := Fetched{Next: at, HighWatermark: p.group.Log().NextOffset()}
	if err := p.read(&f, 1); err != nil {
		return false, err
	}
	b, _, err := batch.Read(f.Data)
	if err != nil {
		return false, err
	}

	var records batch.Records
	for records.Reset(b); records.Next(); {
		if key := records.Record().Key; records.Offset() == at {
			return len(key) > 1 && (key[1] == marker || key[1] == load), nil
		}
	}
	return false, records.Err()
}

// UncompactedAge returns the age of the first record that no compaction pass has covered, or 0.
func (p *Partition) UncompactedAge() (time.Duration, error) {
	var clean storage.Offset
	if err := p.ViewState(func(s *State) { clean = s.Clean() }); err != nil {
		return 0, err
	}
	return p.RecordAge(max(clean, p.KnownStart()))
}

// RollEntry returns an entry that only starts a segment.
func (p *Partition) RollEntry() []byte {
	return batch.NewExpire(p.cfg.Incarnation, 0, true, p.cfg.Clock.Now())
}
