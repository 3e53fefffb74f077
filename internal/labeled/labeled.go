// Package labeled keeps the values of metrics that are labeled with a topic and a queue or group,
// and bounds their number.
package labeled

import (
	"cmp"
	"maps"
	"slices"
	"sync"
)

const (
	// Max is the number of keys that a node exports by name.
	Max = 500
	// OtherName labels the sum of the rest. It is no valid name of a topic.
	OtherName = "+other"
)

// A Key names a topic, and one of its queues or consumer groups.
type Key struct{ Topic, Name string }

// Other is the key that stands for all beyond the first [Max].
var Other = Key{OtherName, OtherName}

// A Set holds counters by key. The zero value is empty. It is safe for concurrent use if V is.
type Set[V any] struct {
	mu     sync.Mutex
	values map[Key]*V
}

// Get returns the value of k, or that of Other if k is new and the set is full.
func (s *Set[V]) Get(k Key) *V {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.values == nil {
		s.values = map[Key]*V{}
	}
	if s.values[k] == nil && len(s.values) >= Max {
		k = Other
	}
	if s.values[k] == nil {
		s.values[k] = new(V)
	}
	return s.values[k]
}

// All returns the values by key.
func (s *Set[V]) All() map[Key]*V {
	s.mu.Lock()
	defer s.mu.Unlock()
	return maps.Clone(s.values)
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
