package schedulestate

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/schedule/recurring"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/storage"
)

const (
	// reviewEvery is how often the leader looks at a page of the recurring items. So the cost does not grow with
	// their number, and only the time to find one does.
	reviewEvery = 10 * time.Second
	// longWait is how long an item may wait for clocks that were set back before that is a problem.
	longWait = 5 * time.Minute
)

// A reviewer finds the recurring items that do not run as their rules suggest.
type reviewer struct {
	from    slot   // where the next page starts
	suspect string // the ID of the item that is reported, if any
}

// findings are the result of one pass.
type findings struct {
	returns []advance // of items that have run ahead of the clocks
	odd     error     // what is wrong with one item
	jobs    map[string]storage.Incarnation
}

// review runs a reviewer while this replica leads.
func (s *store) review(ctx context.Context) {
	odd := s.env.Problems.Track(problem.RecurringRuleOdd)
	defer odd.End()
	defer s.jobs.Store(nil)

	_, name, _ := reserved.Split(s.env.Topic.Name)
	_, hasJobs := recurring.TeamOf(name)
	hasJobs = hasJobs && Holds(s.env.Topic.Name, s.env.Topic.Config) // a key-value store may have the same name
	var r reviewer

	for wait := reviewEvery; clock.Sleep(ctx, wait, nil) == nil; {
		wait = reviewEvery
		reading, known := s.env.Time.Read()
		if !known || s.env.Standby() > 0 {
			odd.End()
			s.jobs.Store(nil)
			continue
		}

		found, err := view(s.DB, func(t *tables) findings {
			found := r.pass(t, reading.Continued())
			if hasJobs {
				found.jobs = t.recurringTopics()
			}
			return found
		})
		s.jobs.Store(&found.jobs)

		switch {
		case err != nil:
			s.env.Fail(err)
			return
		case found.odd != nil:
			odd.Fail(problem.Subject{Topic: s.env.Topic.Name}, found.odd)
		default:
			odd.End()
		}

		if len(found.returns) > 0 && s.proposeAdvances(ctx, found.returns) == nil { // otherwise a later pass does
			wait = gather // the next page is likely to have more
		}
	}
}

// pass looks at the next page. It stays with the item that it reports until that is corrected.
func (r *reviewer) pass(t *tables, now time.Time) (found findings) {
	rules := ruleCache{}
	look := func(at slot, tm timer) (back uint64) {
		it := t.readBody(tm)
		why := oddity(it.Repeat)
		if rule, err := rules.parse(it.Repeat); err == nil && isAhead(rule, at, it.Last, now) {
			back = history{t.gaps(tm.id), it.Last}.resumption(rule, now)
			why = cmp.Or(waitsFor(rule, back, now), why)
		}
		if why != "" && found.odd == nil {
			r.suspect = tm.id
			found.odd = fmt.Errorf("item %q has the rule %q: %s", tm.id, it.Repeat, why)
		}
		return back
	}

	if key, tm := t.find(r.suspect); key != nil && slotOf(key).recurs() {
		look(slotOf(key), tm)
	}

	from := t.header().repeatFloor
	items := 0
	size := 0
	if from == (slot{}) {
		return found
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
		items++
		size += len(value)
		if back := look(at, t.readTimer(value)); back != 0 && back < at.timeOfDay(0) {
			found.returns = append(found.returns, advance{slot: at, next: back})
		}
		return true
	})
	return found
}

// recurringTopics returns the topics of the fireRecords recurring items that are due first, by ID.
func (t *tables) recurringTopics() map[string]storage.Incarnation {
	from := t.header().repeatFloor
	if from == (slot{}) {
		return nil
	}
	all := map[string]storage.Incarnation{}
	t.scanRecurring(from, func(_ slot, value []byte) bool {
		tm := t.readTimer(value)
		all[tm.id] = t.destination(tm.destination).Incarnation
		return len(all) < fireRecords
	})
	return all
}

// isAhead reports whether an item's last or next occurrence is later than clocks that agree can explain.
func isAhead(r rule, at slot, last uint64, now time.Time) bool {
	soon := now.Add(catchUp)
	return int64(last) > soon.UnixMilli() || int64(at.timeOfDay(0)) > r.next(soon).UnixMilli()
}

// waitsFor describes the wait of an item that next delivers at a time, if it leaves out several occurrences
// for long. Otherwise it returns "".
func waitsFor(r rule, resumption uint64, now time.Time) string {
	at := time.UnixMilli(int64(resumption))
	if at.Sub(now) <= longWait || !at.After(r.next(r.next(now))) {
		return ""
	}
	return fmt.Sprintf("it waits until %s, because the clocks have been there and nothing repeats; to go on now, cancel it and add it again",
		at.UTC().Format(time.RFC3339))
}
