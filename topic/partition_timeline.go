package topic

import (
	"errors"

	"github.com/stelelog/stele/storage"
)

// publishTimeline makes the applied timeline visible to readers.
func (p *Partition) publishTimeline(t timeline) {
	if old := p.published.Load(); old == nil || old.start != t.start || old.lastRun() != t.lastRun() || old.compacted != t.compacted {
		p.published.Store(&timeline{t.start, t.corrections, t.compacted})
	}
}

// timeline returns the timeline of a bound partition. If no entry has been applied
// since the replica was opened, the first call reads it from the log. With an
// error it returns the part that could be read.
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

// readTimeline recovers the timeline from a log. Every correction and the first
// expiry write a side file, so entries are replayed only if records have expired.
func readTimeline(log *storage.Log, incarnation storage.Incarnation) (timeline, error) {
	at := log.Position()
	if at.AuxIndex == 0 {
		return timeline{}, nil
	}
	data, err := log.ReadAux(at.AuxIndex)
	if err != nil {
		return timeline{}, err
	}
	state, err := readSnapshot(data, incarnation)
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
			state.apply(e.Index, e.Kind, e.Data)
		}
	}
	return state.timeline, nil
}

// knownStart returns the first offset that is served, as far as it is known
// without I/O.
func (p *Partition) knownStart() storage.Offset {
	if p.compacted {
		return 0
	}
	start := p.group.Log().StartOffset()
	if t := p.published.Load(); t != nil {
		start = max(start, t.start)
	}
	return start
}

// firstOffset returns the first offset that is served. Corruption may hide the
// latest expiry until it is repaired, but does not block reads of intact records.
func (p *Partition) firstOffset() (storage.Offset, error) {
	if p.compacted {
		return 0, nil
	}
	t, err := p.timeline()
	if err != nil && !errors.As(err, new(*storage.DamageError)) {
		return 0, p.fetchError(err, 0, 0)
	}
	return max(t.start, p.group.Log().StartOffset()), nil
}

// stampAt returns the stamp of the batch that contains an offset, and the offset
// that follows the batch.
func (p *Partition) stampAt(at storage.Offset) (stamp int64, next storage.Offset, err error) {
	if p.compacted {
		b, err := p.batchFrom(at)
		if err != nil {
			return 0, 0, err
		}
		return b.Stamp(), b.end(), nil
	}
	read, err := p.group.Log().ReadAt(at, 1, nil)
	if err != nil {
		return 0, 0, err
	}
	frame := firstData(read.Frames)
	if frame == nil {
		return 0, 0, corrupt("no records at offset %d", at)
	}
	return Batch{frame.Payload}.Stamp(), frame.NextOffset(), nil
}

// stampBefore returns the append stamp of the record before an offset, or, if that
// one is damaged, of the next one that can be read: which is not older.
func (p *Partition) stampBefore(end storage.Offset) (stamp int64, known bool) {
	for _, at := range []storage.Offset{end - 1, end} {
		read, err := p.group.Log().ReadAt(at, 1, nil)
		var damage *storage.DamageError
		if errors.As(err, &damage) {
			continue
		}
		if frame := firstData(read.Frames); err == nil && frame != nil {
			return Batch{frame.Payload}.Stamp(), true
		}
		break
	}
	return 0, false
}
