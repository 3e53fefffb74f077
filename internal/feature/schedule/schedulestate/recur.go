package schedulestate

import (
	"bytes"
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/schedule/recurring"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/storage"
)

// A recurring item is a timer from repeatBase on, which no fire command reaches. When it is due, the
// leader proposes a recur command. That adds an ordinary timer for the occurrence, due at once, and
// moves the recurring one to its next time. The command names the timer by its slot, so only the
// first of several such commands has an effect.

// An advance is the part of a recur command for one item. Its times are in Unix ms.
type advance struct {
	slot
	occurrence, next uint64 // the occurrence is 0 if the item only moves
}

func (s slot) recurs() bool { return s.due >= repeatBase }

func (t *tables) readBody(tm timer) (it Item) {
	t.decode(tm.record, it.readBody)
	return it
}

// declare adds or replaces a recurring item. wall is the time from which it.At was computed.
func (s *step) declare(it Item, wall uint64) {
	due := repeatBase + it.At
	if key, tm := s.find(it.ID); key != nil && slotOf(key).recurs() {
		old := s.readBody(tm)
		at := slotOf(key)
		// An occurrence that is due is not lost by a declaration that comes just before its delivery.
		it.Last = old.Last
		if old.Repeat == it.Repeat || at.timeOfDay(0) <= wall {
			due = at.due
		}
	}
	s.reinsert(due, &it, s.gaps(it.ID))
}

// advance moves a recurring item. Without fills, it delivers only after its Last, and notes no gap.
func (s *step) advance(a advance, fills bool) {
	var tm timer
	s.Peek(a.key(), func(value []byte) { tm = s.readTimer(bytes.Clone(value)) })
	if tm.id == "" {
		return // an earlier command has moved, replaced or canceled it
	}

	it := s.readBody(tm)
	it.ID = tm.id
	it.Topic = s.edit(tm.destination).Topic

	h := history{s.gaps(it.ID), it.Last}
	isNew := false
	if fills {
		h, isNew = h.take(a.timeOfDay(0), a.occurrence)
	} else if a.occurrence > it.Last { // a delayed declaration of another rule can name an earlier time
		h.last = a.occurrence
		isNew = true
	}

	if isNew {
		once := Item{Topic: it.Topic, Record: it.Record}
		it.Last = h.last
		if once.Record.Timestamp.IsZero() {
			once.Record.Timestamp = time.UnixMilli(int64(a.occurrence))
		}
		s.add(&once, 0)
	}

	s.reinsert(repeatBase+a.next, &it, h.gaps)
}

// scanRecurring calls f for the recurring timers from floor on, until it returns false.
func (t *tables) scanRecurring(floor slot, f func(at slot, value []byte) bool) {
	t.Scan(floor.key(), pebblestore.PrefixEnd([]byte{tableTimers}), func(key, value []byte) bool { return f(slotOf(key), value) })
}

// A recurPlan is what is due of the recurring items.
type recurPlan struct {
	advances []advance
	skipping int   // items of which occurrences are left out
	err      error // of an item that this node cannot evaluate, as for an unknown time zone
}

// planRecur plans the occurrences that are due at now. cutoff is clustertime.Reading.Cutoff.
func (t *tables) planRecur(scheduler storage.Incarnation, floor slot, now time.Time, cutoff func(time.Duration) int64) (p recurPlan) {
	rules := ruleCache{}
	size := 0
	t.scanRecurring(floor, func(at slot, value []byte) bool {
		first := time.UnixMilli(int64(at.timeOfDay(0)))
		if first.After(now) {
			return false
		}

		tm := t.readTimer(value)
		it := t.readBody(tm)
		r, err := rules.parse(it.Repeat)
		if err != nil {
			p.err = err
			return true
		}

		// If the clocks were set forward, they may be wrong. Occurrences that are left out
		// now can still run when the clocks return, and those that are delivered cannot.
		keep := it.keepMissed(scheduler, first)
		late := now.Sub(first)
		if skipped := first.Sub(time.UnixMilli(cutoff(late))); skipped > late/2 {
			keep = 1
		}

		occurrence := history{t.gaps(tm.id), it.Last}.choose(r, first, now, keep)
		next := r.next(occurrence)
		if next.IsZero() {
			p.err = errors.New("a rule has no next occurrence")
			return true
		}

		if occurrence.After(first) {
			p.skipping++
		}
		p.advances = append(p.advances, advance{at, uint64(occurrence.UnixMilli()), uint64(next.UnixMilli())})
		size += len(value)
		return len(p.advances) < fireRecords && size < fireBytes
	})
	return p
}

// keepMissed returns how many of an item's missed occurrences are delivered, given the first of them.
func (it *Item) keepMissed(scheduler storage.Incarnation, first time.Time) int {
	if since, ok := recurring.CatchesUpSince(scheduler, it.Record); ok && !first.Before(since) {
		return recurring.MaxMissed
	}
	return 1
}

// recur is like fire, for the recurring items.
func (c *courier) recur(ctx context.Context, h header, standby time.Duration) (time.Duration, error) {
	reading, known := c.env.Time.Read()
	if !known || h.repeatFloor == (slot{}) {
		c.unknown.End()
		return longestRest, nil // fire polls for the time
	}

	now := reading.Continued()
	if left := time.UnixMilli(int64(h.repeatFloor.timeOfDay(0))).Sub(now); left > 0 {
		c.unknown.End()
		return min(max(left, time.Millisecond), longestRest), nil
	}

	plan, err := view(c.DB, func(t *tables) recurPlan {
		return t.planRecur(c.env.Topic.Incarnation, h.repeatFloor, now, reading.Trusting().Cutoff) // downtime is no step, even while it is in doubt
	})
	if plan.err != nil {
		c.unknown.Fail(problem.Subject{Topic: c.env.Topic.Name}, plan.err)
	} else {
		c.unknown.End()
	}

	if at := time.Now(); plan.err != nil && at.Sub(c.warned) >= time.Minute {
		c.warned = at
		c.env.Logger.Warn("cannot compute the times of a recurring item; it waits for another replica",
			zap.String("scheduler", c.env.Topic.Name), zap.Error(plan.err))
	}

	if err != nil || len(plan.advances) == 0 || c.recurring.observe(plan.advances[0].slot) < standby {
		return poll, err
	}
	if c.proposeAdvances(ctx, plan.advances) != nil {
		return poll, nil // the log is unavailable, which its partition reports
	}

	if plan.skipping > 0 {
		c.env.Logger.Warn("recurring items have missed several occurrences; the earlier ones are skipped",
			zap.String("scheduler", c.env.Topic.Name), zap.Int("items", plan.skipping))
	}
	return 0, nil
}

func (s *store) proposeAdvances(ctx context.Context, advances []advance) error {
	c := command{op: opRecurInGaps, advances: advances}
	ctx, cancel := clock.CancelAfter(ctx, s.env.CallTimeout)
	defer cancel()
	return s.propose(ctx, c)
}

func (a advance) append(b []byte) []byte {
	return codec.AppendUvarints(b, a.timeOfDay(0), a.serial, a.occurrence, a.next)
}

func readAdvance(d *codec.Decoder) advance {
	return advance{slot{repeatBase + d.UvarintMax(maxMillis), d.Uvarint()}, d.UvarintMax(maxMillis), d.UvarintMax(maxMillis)}
}
