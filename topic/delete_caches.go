package topic

import (
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/storage"
)

const (
	fewCachedTopics = 64                     // so many topics in the caches delay no sweep
	restPerTopic    = 100 * time.Microsecond // for each further one; many times what it takes to look up
)

// forgetDeleted drops the cached routes and producer state of deleted topics, until the manager is closed.
// A sweep looks up every cached topic, so with many of them it rests, and then serves many deletions at once.
func (m *Manager) forgetDeleted() {
	clock.Loop(m.lifetime, nil, func() clock.Wake {
		deleted := m.deleted.Wait()
		if m.cfg.Meta.IsClient() { // it has no reconciler that would tell
			_, deleted = m.cfg.Meta.Watch()
		}

		if topics := m.keep(m.alive); topics > fewCachedTopics {
			_ = clock.Sleep(m.lifetime, time.Duration(topics-fewCachedTopics)*restPerTopic, nil) // Loop sees the end of lifetime
		}
		return clock.Wake{On: deleted}
	})
}

// keep drops cached routes and producer state of deleted topics. It returns how many topics it has looked up.
func (m *Manager) keep(lookUp func(storage.Incarnation) bool) int {
	known := map[storage.Incarnation]bool{} // looking up a deleted topic reads the database
	alive := func(i storage.Incarnation) bool {
		if _, ok := known[i]; !ok {
			known[i] = lookUp(i)
		}
		return known[i]
	}

	m.routes.Keep(alive)
	m.producers.Keep(alive)
	return len(known)
}
