package overload

import "sync"

// maxLimiters bounds the limiters that a Set remembers, including those of deleted topics.
const maxLimiters = 16 << 10

// A Set holds a Limiter for each key. The zero value is empty. It is safe for concurrent use.
type Set[K comparable] struct {
	mu sync.Mutex
	by map[K]*Limiter
}

// Get returns the Limiter of a key, and calls create if there is none.
func (s *Set[K]) Get(key K, create func() *Limiter) *Limiter {
	s.mu.Lock()
	defer s.mu.Unlock()
	if l := s.by[key]; l != nil {
		return l
	}

	if s.by == nil || len(s.by) >= maxLimiters {
		s.by = map[K]*Limiter{}
	}
	s.by[key] = create()
	return s.by[key]
}
