package schedulestate

import (
	"context"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/problem"
)

// reviewEvery is how often the leader looks at a page of the recurring items. So the cost does not grow with
// their number, and only the time to find one does.
const reviewEvery = 10 * time.Second

// A reviewer finds the recurring items that do not run as their rules suggest.
type reviewer struct {
	from    slot   // where the next page starts
	suspect string // the ID of the item that is reported, if any
}

// review runs a reviewer while this replica leads.
func (s *store) review(ctx context.Context) {
	odd := s.env.Problems.Track(problem.RecurringRuleOdd)
	defer odd.End()
	var r reviewer
	for clock.Sleep(ctx, s.env.Clock, reviewEvery, nil) == nil {
		if s.env.Standby() > 0 {
			odd.End()
			continue
		}
		finding, err := view(s.DB, r.pass)
		switch {
		case err != nil:
			s.env.Fail(err)
			return
		case finding != nil:
			odd.Fail(problem.Subject{Topic: s.env.Topic.Name}, finding)
		default:
			odd.End()
		}
	}
}

// pass looks at the next page, and returns what is wrong with one item, or nil. It stays with that item until it
// is corrected.
func (r *reviewer) pass(t *tables) (finding error) {
	look := func(tm timer) {
		it := t.readBody(tm)
		why := oddity(it.Repeat)
		if why != "" && finding == nil {
			r.suspect, finding = tm.id, fmt.Errorf("item %q has the rule %q: %s", tm.id, it.Repeat, why)
		}
	}
	if key, tm := t.find(r.suspect); key != nil && slotOf(key).recurs() {
		look(tm)
	}
	from, items, size := t.header().repeatFloor, 0, 0
	if from == (slot{}) {
		return nil
	}
	if r.from.compare(from) > 0 {
		from = r.from
	}
	r.from = slot{}
	t.scanRecurring(from, func(at slot, value []byte) bool {
		if items == fireRecords || size >= fireBytes {
			r.from = at
			return false
		}
		items, size = items+1, size+len(value)
		look(t.readTimer(value))
		return true
	})
	return finding
}
