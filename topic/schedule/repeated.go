package schedule

import (
	"context"

	"github.com/stelelog/stele/internal/feature/schedule/schedulestate"
	"github.com/stelelog/stele/internal/feature/store/stores"
)

// changesNothing reports whether linearizable reads show that adding the items would leave the scheduler as it is.
// Programs add their recurring items at each start, which must also work on a full disk.
func (s *Scheduler) changesNothing(ctx context.Context, items []schedulestate.Item, ifAbsent bool) bool {
	for _, it := range items {
		if it.Repeat == "" && !ifAbsent {
			return false
		}

		response, err := s.store.Query(ctx, stores.Read{Request: []byte(it.ID)})
		if err != nil || len(response) == 0 {
			return false
		}
		if waiting, err := schedulestate.ReadItem(response); err != nil || !(ifAbsent || it.Redeclares(&waiting)) {
			return false
		}
	}
	return true
}
