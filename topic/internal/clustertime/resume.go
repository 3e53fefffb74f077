package clustertime

import (
	"slices"
	"time"
)

// firstCheckpoint, the start of 2026, is earlier than any release that saves a line. A clock that has gone
// from before it to after it was set, and one that has gone the other way has lost its time.
const firstCheckpoint = 1_767_225_600 * time.Second

// checkpoint returns l as it is saved. If the majority's clocks are seconds apart, l may be following a slow
// one, so the checkpoint's span reaches up to the others.
func (l line) checkpoint(v vote) *line {
	if s, ok := v.agreed(); ok && s.width() > Tolerance {
		l.steady.latest = max(l.steady.latest, s.latest-l.lag)
	}
	return &l
}

// resume continues a checkpoint after all nodes were down. It has one rule: time does not run backwards, so
// a clock that is behind the checkpoint has not been set, as on a device that boots at a fixed date.
//
// Such a clock has no say while another is left. If it is the majority's, the line holds: it runs on from the
// checkpoint until the clocks are set. It then lags by a downtime that nothing has measured, so no later
// downtime can be measured from it either.
//
// It may instead be the checkpoint that was wrong. So a hold ends after Probation, unless the clocks are before
// a time that is known to have passed.
func (l line) resume(v vote) line {
	behind := l.steady.width() // how much more the checkpoint may lag behind the true time than v does
	if s, ok := v.agreed(); ok {
		behind -= s.width()
	}
	l.steady.latest = l.steady.earliest
	l.steps = slices.Clone(l.steps)
	wall := l.wall().earliest
	least := wall - l.doubt() - MaxOffset
	now := v.bestFrom(least)
	crosses := func(t instant) bool { return wall < t && t <= now }
	switch gap := now - wall; {
	case now < least && v.mayHold:
		l.step(-l.doubt())
		l.hold = l.steady.earliest + Probation
		if now < max(l.floor, firstCheckpoint) {
			l.hold = maxTime
		}
	case gap <= 0:
	case l.hold != 0 || crosses(l.floor) || crosses(firstCheckpoint):
		l.step(gap)
	default:
		downtime := gap
		if behind > Tolerance {
			downtime = max(gap-behind, 0)
		}
		l.lag += downtime
		l.remember(step{l.steady.earliest, downtime, downtime})
		l.step(gap - downtime)
	}
	return l
}

// bestFrom is like best. But if no majority agrees, it leaves out the clocks that are before a time.
func (v vote) bestFrom(least instant) instant {
	if _, ok := v.agreed(); ok {
		return v.best()
	}
	if v.synchronized {
		return v.clocks[0].earliest
	}
	best := instant(maxTime)
	for _, c := range v.clocks {
		if c.latest >= least {
			best = min(best, c.latest)
		}
	}
	if best == maxTime {
		return v.best()
	}
	return best
}

// release ends a hold once the majority's clocks are to be followed.
func (l *line) release(v vote) {
	majority, agreed := v.agreed()
	if l.hold == 0 || !agreed {
		return
	}
	wall := l.wall().earliest
	if majority.latest >= wall-MaxOffset || v.vouched() || l.steady.earliest >= l.hold {
		l.hold = 0
		l.floor = max(l.floor, wall)
	}
}
