package status

import (
	"maps"
	"time"

	"github.com/stelelog/stele/storage"
)

// An ExposedGroup is a consumer group that reads a topic whose queue has DeleteFinished. That setting does
// not wait for groups, so the group loses records whenever it falls behind the queue.
type ExposedGroup struct{ Topic, Queue, Group string }

// NewlyExposed returns the exposed groups of a survey that recent surveys did not have. Only a survey sees
// queues and groups together, whichever came first and whoever created them.
func (w *Watch) NewlyExposed(s *Survey, now time.Time) (found []ExposedGroup) {
	all := exposedGroups(s)

	w.mu.Lock()
	defer w.mu.Unlock()
	if w.exposed == nil {
		w.exposed = map[ExposedGroup]time.Time{}
	}

	for _, e := range all {
		if _, known := w.exposed[e]; !known {
			found = append(found, e)
		}
		w.exposed[e] = now
	}

	// An election hides a group or a queue from a survey, which must not make it new again.
	maps.DeleteFunc(w.exposed, func(_ ExposedGroup, seen time.Time) bool { return now.Sub(seen) > forgetAfter })
	return found
}

func exposedGroups(s *Survey) (all []ExposedGroup) {
	deleting := map[storage.GroupID]string{} // a queue with DeleteFinished, by partition
	var groups []ConsumerGroup
	for i := range s.Members {
		for _, l := range s.Members[i].Leaders {
			groups = append(groups, l.Consumers...)
			for _, q := range l.Queues {
				if q.DeleteFinished {
					deleting[l.Group] = q.Name
				}
			}
		}
	}
	if len(deleting) == 0 {
		return nil
	}

	active := s.activeTopics()
	for _, g := range groups {
		for _, positions := range g.Topics {
			t := active[positions.Topic]
			if t == nil {
				continue
			}
			if queue, ok := deleting[t.Partitions[0].Group]; ok {
				all = append(all, ExposedGroup{t.Name, queue, g.Name})
			}
		}
	}
	return all
}
