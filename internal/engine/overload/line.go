package overload

import (
	"container/list"
	"time"
)

// A waiter is a blocked caller.
type waiter struct {
	arrived  time.Time
	timeout  time.Duration
	maxWait  time.Duration // of its rule, on arrival
	admitted chan Ticket   // receives once

	group *group
	place *list.Element // in its group; nil once it has left
}

// A group holds the waiters for one topic.
type group struct {
	topic   string
	waiters list.List     // of *waiter, the newest first; never empty
	turn    *list.Element // in line.turns
}

// A line orders the waiters of a class. Topics take turns, so that a busy topic does not starve a quiet one. Within a
// topic the newest call is first, because it has the most time left. Concurrent calls have no order that this could
// break. The zero value is empty.
type line struct {
	groups map[string]*group
	turns  list.List // of *group
}

func (l *line) add(topic string, w *waiter) {
	g := l.groups[topic]
	if g == nil {
		if l.groups == nil {
			l.groups = map[string]*group{}
		}
		g = &group{topic: topic}
		g.turn = l.turns.PushBack(g)
		l.groups[topic] = g
	}

	w.group = g
	w.place = g.waiters.PushFront(w)
}

// remove does nothing if w has already left.
func (l *line) remove(w *waiter) {
	if w.place == nil {
		return
	}

	g := w.group
	g.waiters.Remove(w.place)
	w.place = nil
	if g.waiters.Len() == 0 {
		l.turns.Remove(g.turn)
		delete(l.groups, g.topic)
	}
}

// next removes and returns the next waiter that r admits, or nil.
func (l *line) next(r *rule, now time.Time) *waiter {
	for turn := l.turns.Front(); turn != nil; turn = turn.Next() {
		w := turn.Value.(*group).waiters.Front().Value.(*waiter)
		if !r.admits(w.timeout) {
			return nil
		}

		if r.hasTime(w.timeout, now.Sub(w.arrived)) {
			l.turns.MoveToBack(turn)
			l.remove(w)
			return w
		}
	}
	return nil
}
