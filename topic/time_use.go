package topic

import (
	"slices"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine"
)

// usesTime reports whether something on this node measures a duration that the topics' metadata does not show.
// In doubt it does.
func (m *Manager) usesTime() bool {
	if archive, err := m.archiving.State(); err != nil || archive.On() || m.cfg.EraseWithin > 0 {
		return true
	}

	return slices.ContainsFunc(m.allReplicas(), func(r *replica) bool {
		features, err := r.part.Features()
		return err != nil || slices.ContainsFunc(features, hasTimers)
	})
}

func hasTimers(id ext.ID) bool { return machine.KindOf(id).Timers }
