package partition

import (
	"slices"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine"
	"github.com/stelelog/stele/internal/engine/machine/hold"
	"github.com/stelelog/stele/internal/once"
	"github.com/stelelog/stele/storage"
)

// Hold returns the lowest offset that a queue, child topic or backup still needs, and which one
// needs it. The offset is ext.NoHold if there is none.
func (s *State) Hold() ext.Hold {
	lowest := ext.Hold{Offset: ext.NoHold}
	for _, m := range s.machines {
		if m == nil {
			continue
		}
		for _, h := range m.Holds() {
			if h.Offset < lowest.Offset {
				lowest = h
			}
		}
	}
	return lowest
}

// HoldOffset returns the first offset that a queue, child topic or backup still needs.
func (s *State) HoldOffset() storage.Offset { return s.Hold().Offset }

// KnownHold returns the lowest offset that a queue, child topic or backup needs, as far as it is
// known without I/O. Apply protects the records even if that state is not loaded yet.
func (p *Partition) KnownHold() ext.Hold {
	a := &p.applied
	a.Lock()
	defer a.Unlock()
	if a.state == nil {
		return ext.Hold{Offset: ext.NoHold}
	}
	return a.state.Hold()
}

// Holds returns the state that records which offsets backups still need (feature ext.Holds).
func (s *State) Holds() *hold.State { return s.Machine(ext.Holds).(*hold.State) }

// afterHolds completes a command of feature ext.Holds. Dropping the empty state lets a
// partition be idle again after a backup.
func (s *State) afterHolds(d *Decision) {
	if i, ok := d.value.(hold.Import); ok {
		d.value = nil

		// A repeated import must not overwrite what the feature has done since.
		if s.machines[i.Feature] == nil {
			var m ext.Machine
			if m, d.Err = machine.KindOf(i.Feature).Decode(i.State); d.Err == nil {
				s.machines[i.Feature] = m
			}
		}
	}

	if s.Holds().IsEmpty() {
		s.machines[ext.Holds] = nil
		d.snapshot = d.snapshot || s.machines.count() == 0
	}
}

// Snapshot returns the end of the partition and the state of some features, as of one
// entry.
func (p *Partition) Snapshot(features ext.Set) (out ext.Snapshot, err error) {
	if out.Start, _, err = p.Bounds(); err != nil {
		return out, err
	}
	err = p.ViewState(func(s *State) {
		out.Start = max(out.Start, s.timeline.start)
		out.End = s.next
		for i, m := range s.machines {
			id := ext.ID(i)
			if m != nil {
				out.Features |= ext.SetOf(id)
				if features.Has(id) {
					out.States[id] = export(m)
				}
			}
		}
	})

	// Clients of any release read these states, and a backup has no use for request IDs.
	for _, id := range []ext.ID{ext.Groups, ext.Queues} {
		out.States[id] = once.WithoutHistory(out.States[id])
	}
	return out, err
}

func export(m ext.Machine) []byte {
	if exporter, ok := m.(ext.Exporter); ok {
		return exporter.Export(nil)
	}
	return m.Append(nil)
}

// QueueHold reports whether the partition has ever had a queue. If so, it returns the
// first offset that any feature needs.
func (p *Partition) QueueHold() (held storage.Offset, ok bool, err error) {
	ids, err := p.Features()
	if !slices.Contains(ids, ext.Queues) {
		return ext.NoHold, false, err
	}
	return p.KnownHold().Offset, true, nil
}

// CommandBytes returns the size on disk of the commands among the entries in [from, to).
// With an error it returns a lower bound.
func (p *Partition) CommandBytes(from, to storage.Index) (bytes int64, err error) {
	const frameHeader = 52 // see storage/logformat.go
	for from < to {
		entries, err := p.group.Log().Entries(from, to, replayBytes)
		if err != nil {
			return bytes, err
		}
		for _, e := range entries {
			if e.Kind == storage.EntryNormal && batch.Of(e.Data).Feature() != 0 {
				bytes += int64(frameHeader + len(e.Data))
			}
		}
		from += storage.Index(len(entries))
	}
	return bytes, nil
}

// Resume returns where a reader with the stored position m continues after forced recoveries: the
// lower of m.Offset and the offset at which m's recovery epoch ended. If that offset was trimmed
// before it was stored in the state, unread records may be gone, and the result is out of range.
func (p *Partition) Resume(m ext.Mark) (storage.Offset, error) {
	first, end, err := p.Bounds()
	if err != nil {
		return 0, err
	}

	if start := p.group.Log().Start(); ext.EpochOf(start.Term) <= m.Epoch {
		return p.searchEpoch(m.Epoch, start.Offset, min(m.Offset, end))
	}

	// The end of the epoch has been trimmed. Unless it was stored, an offset below
	// the start makes the reader fail rather than skip records.
	boundary := max(first-1, 0)
	err = p.ViewState(func(s *State) {
		if stored, ok := s.Holds().Boundary(m.Epoch); ok {
			boundary = stored
		}
	})
	return min(m.Offset, boundary), err
}

// searchEpoch returns the first offset in [lo, hi) that was written after a recovery epoch, or hi.
func (p *Partition) searchEpoch(epoch uint32, lo, hi storage.Offset) (storage.Offset, error) {
	for lo < hi {
		read, err := p.group.Log().ReadAt(lo+(hi-lo)/2, 1, nil)
		if err != nil {
			return 0, err
		}
		switch f := firstData(read.Frames); {
		case f == nil:
			return 0, batch.Corrupt("no records in [%d, %d)", lo, hi)
		case ext.EpochOf(f.Term) > epoch:
			hi = f.BaseOffset
		default:
			lo = f.NextOffset()
		}
	}
	return hi, nil
}

// UnsavedBoundaries returns the offsets at which the recovery epochs before current ended, for
// those that are not stored in the state yet.
func (p *Partition) UnsavedBoundaries(current uint32) (marks []ext.Mark, err error) {
	log := p.group.Log()
	start := log.Start()
	end := log.NextOffset()

	for epoch := ext.EpochOf(start.Term); epoch < current && end > 0; epoch++ {
		m := ext.Mark{Epoch: epoch}
		stored := false
		if err = p.ViewState(func(s *State) { _, stored = s.Holds().Boundary(epoch) }); err == nil && !stored {
			m.Offset, err = p.searchEpoch(epoch, start.Offset, end)
		}
		if err != nil {
			return nil, err
		}
		if m.Offset > 0 { // 0 need not be stored: Resume's fallback skips no record
			marks = append(marks, m)
		}
	}
	return marks, nil
}
