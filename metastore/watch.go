package metastore

import (
	"cmp"

	"github.com/stelelog/stele/raftlog"
)

// WatchTopic is like [Store.Watch], but changes to other topics and to members do not close the channel, once this
// node knows the topic. It is safe for concurrent use.
func (s *Store) WatchTopic(i raftlog.Incarnation) <-chan struct{} {
	m := s.machine
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.mu.catalog == nil || m.mu.catalog.topics[i] == nil {
		return m.mu.changed.Wait()
	}

	if m.mu.watched == nil {
		m.mu.watched = topicWatches{}
	}
	if m.mu.watched[i] == nil {
		m.mu.watched[i] = make(chan struct{})
	}
	return m.mu.watched[i]
}

// topicWatches has a channel for each existing topic whose next change is awaited.
type topicWatches map[raftlog.Incarnation]chan struct{}

func (w topicWatches) wake(changes []change) {
	for _, c := range changes {
		i := c.topic
		if t := cmp.Or(c.created, c.replaced); t != nil {
			i = t.Incarnation
		}

		if c.cluster {
			w.wakeAll()
		} else if w[i] != nil {
			close(w[i])
			delete(w, i)
		}
	}
}

func (w topicWatches) wakeAll() {
	for _, ch := range w {
		close(ch)
	}
	clear(w)
}
