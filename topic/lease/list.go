package lease

import (
	"cmp"
	"context"
	"iter"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/store/leasestate"
	"github.com/stelelog/stele/topic/internal/store/stores"
)

// An Entry describes a lease that is held.
type Entry struct {
	Name string
	Holder
	TTL time.Duration
}

// All iterates over the held leases whose names begin with prefix, which may be empty, in byte
// order. It reads 1,000 at a time, and each read is linearizable. An error ends the iteration.
// It needs cluster version 6.
func (s *Set) All(ctx context.Context, prefix string) iter.Seq2[Entry, error] {
	return func(yield func(Entry, error) bool) {
		for after, more := "", true; more; {
			page, err := s.page(ctx, prefix, after)
			if err != nil {
				yield(Entry{}, err)
				return
			}
			for _, after = range slices.Sorted(maps.Keys(page)) {
				if l := page[after]; !yield(Entry{after, Holder{Token(l.Token), l.Value}, l.TTL}, nil) {
					return
				}
			}
			more = len(page) == leasestate.PageSize
		}
	}
}

func (s *Set) page(ctx context.Context, prefix, after string) (map[string]leasestate.Lease, error) {
	if err := checkCall(ctx, cmp.Or(prefix, "any")); err != nil {
		return nil, err
	}
	if err := s.handle.Require(ctx, ext.Version6); err != nil {
		return nil, err
	}
	response, err := s.handle.Query(ctx, stores.Read{Request: leasestate.List(prefix, after)})
	if err != nil {
		return nil, err
	}
	return leasestate.ReadPage(response)
}
