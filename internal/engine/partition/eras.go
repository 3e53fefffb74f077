package partition

import (
	"github.com/stelelog/stele/internal/engine/era"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

// Eras returns the eras that the partition has inherited in a restore, followed by one for each recovery epoch in which it
// has appended records, and by the current one. Once an entry of the current epoch is applied, the result stays the same
// until the next forced recovery.
func (p *Partition) Eras(current uint32) (table era.Table, err error) {
	_, end, err := p.Bounds()
	if err != nil {
		return nil, err
	}

	// The start is read first, because a boundary is stored before the log that shows it is trimmed.
	start := p.group.Log().Start()
	stored := map[uint32]storage.Offset{}
	err = p.ViewState(func(s *State) {
		table = s.Machine(ext.Mirrors).(ext.Heir).Inherited()
		for epoch := range current {
			stored[epoch], _ = s.Holds().Boundary(epoch) // an epoch without records has none
		}
	})
	if err != nil {
		return nil, err
	}

	for epoch := range current {
		boundary := stored[epoch]
		if boundary == 0 && ext.EpochOf(start.Term) <= epoch {
			if boundary, err = p.searchEpoch(epoch, start.Offset, end); err != nil {
				return nil, err
			}
		}
		table = table.With(era.Era{ID: era.IDOf(p.cfg.Incarnation, epoch), End: boundary})
	}
	return table.With(era.Era{ID: era.IDOf(p.cfg.Incarnation, current), End: era.Open}), nil
}
