package lease

import (
	"cmp"
	"context"
	"iter"
	"time"

	"github.com/stelelog/stele/topic/internal/store/leasestate"
	"github.com/stelelog/stele/topic/internal/store/stores"
)

// An Entry describes a lease that is held.
type Entry struct {
	Name string
	Holder
	TTL time.Duration
	// Broken reports that the lease cannot be renewed. See [Set.Break].
	Broken bool
	// Waiters is the length of the lease's queue. One that has died counts until its turn.
	Waiters int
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
			for _, l := range page {
				after = l.Name
				if !yield(Entry{l.Name, Holder{Token(l.Token), l.Value}, l.TTL, l.Broken, l.Waiters}, nil) {
					return
				}
			}
			more = len(page) == leasestate.PageSize
		}
	}
}

func (s *Set) page(ctx context.Context, prefix, after string) ([]leasestate.Listed, error) {
	if err := s.checkNewCall(ctx, cmp.Or(prefix, "any")); err != nil {
		return nil, err
	}
	response, err := s.handle.Query(ctx, stores.Read{Request: leasestate.List(prefix, after)})
	if err != nil {
		return nil, err
	}
	return leasestate.ReadPage(response)
}
