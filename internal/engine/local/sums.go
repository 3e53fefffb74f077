package local

import (
	"cmp"
	"maps"
	"slices"
	"sync"

	"github.com/stelelog/stele/storage"
)

// Sums holds the digests of a replica's segments from their last verification.
type Sums struct {
	mu  sync.Mutex
	all map[storage.Index]storage.SegmentSum // by first entry
}

func (s *Sums) Note(sum storage.SegmentSum) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.all == nil {
		s.all = map[storage.Index]storage.SegmentSum{}
	}
	s.all[sum.First] = sum
}

// Has reports whether sum is the recorded digest of its segment.
func (s *Sums) Has(sum storage.SegmentSum) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.all[sum.First] == sum
}

// From returns the digests of the segments from index first on, oldest first. It forgets those
// at or below start, which were trimmed.
func (s *Sums) From(first, start storage.Index) []storage.SegmentSum {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.all, func(i storage.Index, _ storage.SegmentSum) bool { return i <= start })
	var all []storage.SegmentSum
	for i, sum := range s.all {
		if i >= first {
			all = append(all, sum)
		}
	}
	slices.SortFunc(all, func(a, b storage.SegmentSum) int { return cmp.Compare(a.First, b.First) })
	return all
}
