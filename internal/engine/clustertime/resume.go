package clustertime

import (
	"slices"
	"time"
)

// firstCheckpoint, the start of 2026, is earlier than any release that saves a line. A clock that has gone
// from before it to after it was set, and one that has gone the other way has lost its time.
const firstCheckpoint = 1_767_225_600 * time.Second

// maxCorrection separates a clock that was merely wrong, as by a time zone, from one that may start at a fixed date.
const maxCorrection = 7 * 24 * time.Hour

// maxShortfall is how far behind a correction may leave the clocks, as by a time zone.
const maxShortfall = 24 * time.Hour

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
// checkpoint until the clocks are set.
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
	now := v.bestFrom(l.least())
	if l.keptTime(now) {
		l.follow(l.setback)
	}

	switch gap := now - l.wall().earliest; {
	case now < l.least():
		l.step(-l.doubt())
		l.setback = 0
		l.hold = l.steady.earliest + Probation
		if now < max(l.floor, firstCheckpoint) {
			l.hold = maxTime
		}
	case gap > 0:
		downtime := l.downtime(now)
		if behind > Tolerance {
			// The checkpoint may have followed a slow clock that is now outvoted. That difference is not downtime.
			downtime = max(downtime-behind, 0)
		}
		if downtime > 0 {
			l.lag += downtime
			l.remember(step{l.steady.earliest, downtime, downtime})
		}
		l.step(gap - downtime)
	}
	return l
}

// least returns the earliest time of day that is not behind a checkpoint.
func (l *line) least() instant { return l.wall().earliest - l.doubt() - MaxOffset }

// keptTime reports whether clocks that are still behind a held checkpoint have run on during the outage.
// Those that start at a fixed date do not.
func (l *line) keptTime(now instant) bool {
	stillBehind := l.hold != 0 && firstCheckpoint <= now && now < l.least()
	ran := now - (l.wall().earliest - l.setback)
	return stillBehind && MaxOffset < ran && ran <= maxCorrection
}

// follow ends a hold in favor of clocks that are behind.
func (l *line) follow(behind time.Duration) {
	l.hold = 0
	l.floor = max(l.floor, l.wall().earliest)
	l.setback = behind
	l.step(-behind)
}

// downtime returns how much of the time from a checkpoint to a later now has passed. The clocks may have
// been set by the rest.
func (l *line) downtime(now instant) time.Duration {
	wall := l.wall().earliest
	gap := now - wall
	crosses := func(t instant) bool { return wall < t && t <= now }
	setback := max(l.setback, l.floor-wall)

	switch {
	case crosses(firstCheckpoint):
		return 0
	case l.setback != 0 && now < l.floor && l.floor-now <= maxShortfall && gap > maxCorrection:
		return 0 // the clocks may have been corrected to just before the floor, as in another time zone
	case l.hold == 0 && !crosses(l.floor):
		return gap
	case l.setback == 0:
		return 0 // nothing has measured how far the clocks were behind, so no downtime can be measured either
	case l.hold == 0 && gap < min(setback-MaxOffset, maxCorrection):
		return gap // too short for the clocks to have undone the setback
	case setback > maxCorrection:
		return 0 // the gap includes an earlier outage, which a clock with a fixed date did not measure
	case l.hold != 0:
		return max(now-max(wall, l.floor), 0) // the line has not gone back with the clocks
	}
	return max(gap-setback, 0)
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
	if !agreed {
		return
	}

	if l.hold != 0 {
		wall := l.wall().earliest
		if v.measures {
			l.setback = max(wall-majority.earliest, 0)
		}
		if majority.latest >= wall-MaxOffset || v.vouched() || l.steady.earliest >= l.hold {
			l.hold = 0
			l.floor = max(l.floor, wall)
		}
	}

	// Clocks that are known to be right prove that a later time was wrong.
	if v.vouched() && l.floor > majority.earliest {
		l.floor = 0
		l.setback = 0
	}
}
