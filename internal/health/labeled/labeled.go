// Package labeled keeps the values of metrics that are labeled with a topic and a queue or group,
// bounds their number, and ends them with their subjects.
package labeled

import (
	"cmp"
	"maps"
	"slices"
	"sync"
	"time"
)

const (
	// Max is the number of keys that a node exports by name.
	Max = 500
	// OtherName labels the sum of the rest. It is no valid name of a topic.
	OtherName = "+other"
	// Linger is how long a counter is listed after its last user, so that scrapes get its last value.
	Linger = 10 * time.Minute
	// pruneEvery bounds how often a full set looks for room.
	pruneEvery = time.Second
)

// A Key names a topic, and one of its queues or consumer groups.
type Key struct{ Topic, Name string }

// Other is the key that stands for all beyond the first [Max].
var Other = Key{OtherName, OtherName}

// A Set holds counters by key. A counter ends with its topic, or once it has had no user for Linger: a node does not
// learn that a queue or group was deleted unless it works for it. Such a counter keeps its value until its place is
// needed, because a later user that started from zero would falsify rates. The zero value is empty. It is safe for
// concurrent use if V is.
type Set[V any] struct {
	// Deleted, if not nil, reports whether a topic is gone. It is called with the set's lock held.
	Deleted func(topic string) bool

	mu      sync.Mutex
	entries map[Key]*entry[V]
	pruned  time.Time // monotonic
}

type entry[V any] struct {
	value    V
	users    int
	released time.Time // monotonic; when the last user left
}

func (e *entry[V]) idle(now time.Time) bool { return e.users == 0 && now.Sub(e.released) >= Linger }

// Use returns the value of k, or that of Other if k is new and the set is full. The caller must call release once.
func (s *Set[V]) Use(k Key) (_ *V, release func()) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.entries[k] == nil && s.fullLocked() && time.Since(s.pruned) >= pruneEvery {
		s.pruneLocked()
	}
	if s.entries[k] == nil && s.fullLocked() {
		k = Other
	}

	e := s.entries[k]
	if e == nil {
		if s.entries == nil {
			s.entries = map[Key]*entry[V]{}
		}
		e = new(entry[V])
		s.entries[k] = e
	}

	e.users++
	return &e.value, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		e.users--
		e.released = time.Now()
	}
}

// Get is Use for a caller that counts at once.
func (s *Set[V]) Get(k Key) *V {
	value, release := s.Use(k)
	release()
	return value
}

// End drops the values whose subject is known to be deleted, unless they are in use.
func (s *Set[V]) End(deleted func(Key) bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.entries, func(k Key, e *entry[V]) bool { return e.users == 0 && deleted(k) })
}

// All returns the values by key.
func (s *Set[V]) All() map[Key]*V {
	s.mu.Lock()
	defer s.mu.Unlock()

	now := time.Now()
	all := make(map[Key]*V, len(s.entries))
	for k, e := range s.entries {
		switch deleted := s.topicDeleted(k); {
		case deleted && e.users == 0:
			delete(s.entries, k)
		case !deleted && !e.idle(now): // a user may not have noticed the deletion yet
			all[k] = &e.value
		}
	}
	return all
}

func (s *Set[V]) fullLocked() bool {
	named := len(s.entries)
	if s.entries[Other] != nil {
		named--
	}
	return named >= Max
}

func (s *Set[V]) pruneLocked() {
	s.pruned = time.Now()
	maps.DeleteFunc(s.entries, func(k Key, e *entry[V]) bool {
		return e.idle(s.pruned) || (e.users == 0 && s.topicDeleted(k))
	})
}

func (s *Set[V]) topicDeleted(k Key) bool {
	return k != Other && s.Deleted != nil && s.Deleted(k.Topic)
}

// Largest returns the Max largest of the values of a gauge, and the sum of any others under Other.
func Largest[V any](values map[Key]V, size func(V) uint64, plus func(V, V) V) map[Key]V {
	if len(values) <= Max {
		return values
	}
	kept := make(map[Key]V, Max+1)
	for i, k := range slices.SortedFunc(maps.Keys(values), func(a, b Key) int {
		return cmp.Or(cmp.Compare(size(values[b]), size(values[a])), cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Name, b.Name))
	}) {
		if i < Max {
			kept[k] = values[k]
		} else {
			kept[Other] = plus(kept[Other], values[k])
		}
	}
	return kept
}
