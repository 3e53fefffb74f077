package topic

import (
	"github.com/stelelog/stele/internal/engine/access"
	"github.com/stelelog/stele/internal/engine/ext"
)

// logBytes implements access.Topics.LogBytes.
func (m *Manager) logBytes(p ext.Partition) (int64, bool) {
	r, err := brokerHost{tapSource{extHost{m}}}.local(p)
	if err != nil {
		return 0, false
	}
	return r.LogBytes(), true
}

// room implements access.Topics.Room.
func (m *Manager) room() (access.Room, error) {
	space, err := m.cfg.Store.Space()
	if err != nil {
		return access.Room{}, err
	}

	// Leaders accept removals until 3/8 of the reserve is left. The journal takes a part of that space too.
	usable := min(space.Left(), space.Reserve) - m.cfg.Store.BackedReserve(space.Reserve)/8*3
	room := access.Room{Removals: max(usable, 0) / 8 * 5}
	if !space.Low {
		room.Free = space.Left() - space.Reserve
	}
	return room, nil
}
