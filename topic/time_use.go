package topic

import (
	"slices"

	"github.com/stelelog/stele/internal/engine/ext"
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

// hasTimers reports whether a feature's state in a partition may wait for the cluster's time.
func hasTimers(feature ext.ID) bool {
	switch feature {
	case ext.Groups, ext.Transactions, ext.Relay, ext.Mirrors:
		return false
	case ext.Compaction, ext.Fanout, ext.MessageIDs: // their durations are in the metadata
		return false
	}
	return true
}
