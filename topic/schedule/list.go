package schedule

import (
	"context"
	"iter"

	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/store/schedulestate"
	"github.com/stelelog/stele/topic/internal/store/stores"
)

// All iterates over the waiting items, as Get returns them: the recurring ones, those added with
// After, and those added with At, each the earliest first. It reads a page at a time, so it may miss
// or repeat an item that is added, replaced or recurs meanwhile. An error ends the iteration.
// It needs cluster version 6.
func (s *Scheduler) All(ctx context.Context) iter.Seq2[Item, error] {
	return func(yield func(Item, error) bool) {
		for cursor, more := "", true; more; more = cursor != "" {
			items, next, err := s.page(ctx, cursor)
			if err != nil {
				yield(Item{}, err)
				return
			}
			for _, it := range items {
				if !yield(s.item(ctx, it), nil) {
					return
				}
			}
			cursor = next
		}
	}
}

func (s *Scheduler) page(ctx context.Context, cursor string) ([]schedulestate.Item, string, error) {
	if err := s.store.Require(ctx, ext.Version6); err != nil {
		return nil, "", err
	}
	response, err := s.store.Query(ctx, stores.Read{Request: schedulestate.List(cursor)})
	if err != nil {
		return nil, "", err
	}
	return schedulestate.ReadPage(response)
}
