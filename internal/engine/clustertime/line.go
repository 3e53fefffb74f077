package clustertime

import (
	"slices"
	"time"
)

const (
	// MaxOffset is how far clocks may differ and still agree.
	MaxOffset = time.Minute
	// Tolerance is the error up to which a node stamps records with its own clock.
	Tolerance = 500 * time.Millisecond
	// Probation is how long downtime stays in doubt if no second clock confirms it.
	Probation = 5 * time.Minute

	// maxPlausible is the longest downtime for which Probation begins at the machine's boot. A longer
	// one is more likely a wrong clock, so it gets the whole wait.
	maxPlausible = 365 * 24 * time.Hour
	// precision is the error up to which the wall time is not corrected.
	precision = 20 * time.Millisecond
	// stepSpread is how long after a step other nodes may still stamp with the time before it.
	stepSpread = 2*tickEvery + time.Second
	// maxSteps bounds the steps that a line remembers separately.
	maxSteps = 16
	// maxTime, in the year 2116, bounds times, so that their sums do not overflow.
	maxTime = 1<<62 - 1
)

// An instant is a time since the Unix epoch.
type instant = time.Duration

func instantOf(t time.Time) instant { return min(max(t.Sub(time.Unix(0, 0)), 0), maxTime) }
func timeOf(i instant) time.Time    { return time.Unix(0, int64(i)) }

// A span bounds the reading of a clock.
type span struct{ earliest, latest instant }

func (s span) width() time.Duration     { return s.latest - s.earliest }
func (s span) add(d time.Duration) span { return span{s.earliest + d, s.latest + d} }

// near reports whether s and t are at most d apart.
func (s span) near(t span, d time.Duration) bool {
	return s.earliest <= t.latest+d && t.earliest <= s.latest+d
}

// A vote is a reading of the clocks of the live members at one moment.
type vote struct {
	clocks []span // of those that responded; the first is the local one
	nodes  int

	synchronized bool  // the local clock is known to be right
	measures     bool  // line.setback is to be kept
	past         *line // of the last restore, or nil

	uptime time.Duration // of the local machine; 0 if unknown
}

// majority returns the span from the time that a majority of the nodes has reached to the time
// that a majority has not passed. It holds the true time if a majority of the clocks is right.
// The result is false if too few have responded.
func (v vote) majority() (span, bool) {
	n := v.nodes/2 + 1
	if len(v.clocks) < n {
		return span{}, false
	}
	var earliest, latest []instant
	for _, c := range v.clocks {
		earliest = append(earliest, c.earliest)
		latest = append(latest, c.latest)
	}
	slices.Sort(earliest)
	slices.Sort(latest)
	return span{earliest[len(earliest)-n], latest[n-1]}, true
}

// agreed returns the majority's span if it is narrow enough to act on.
func (v vote) agreed() (span, bool) {
	s, ok := v.majority()
	return s, ok && s.width() <= MaxOffset
}

// vouched reports whether a majority agrees with a clock that is known to be right.
func (v vote) vouched() bool {
	s, ok := v.agreed()
	return ok && v.synchronized && s.near(v.clocks[0], MaxOffset)
}

// best returns the likeliest time of day. In doubt it is early, so that nothing ends before its time.
func (v vote) best() instant {
	s, ok := v.agreed()
	if own := v.clocks[0]; ok && s.width() <= Tolerance && own.near(s, precision) {
		return own.earliest
	} else if ok {
		return s.earliest
	}
	best := instant(maxTime)
	for _, c := range v.clocks {
		best = min(best, c.latest)
	}
	return best
}

// A step is a change of the wall time that is not known to be time that passed.
type step struct {
	at    instant // steady
	by    time.Duration
	doubt time.Duration // the part of by that is downtime unless it is taken back
}

// A line is the cluster's time at one moment. Copies share steps, so methods that change it clone
// it first.
type line struct {
	revision uint64 // rises with each correction that the other nodes should copy at once
	steady   span
	lag      time.Duration // wall time minus steady time
	steps    []step        // oldest first

	shared bool // the cluster has version 6

	// From version 7; see resume.
	hold  instant // the steady time until which clocks that are behind are not followed, or 0
	floor instant // the latest wall time at which a hold has ended

	// From version 8.
	setback  time.Duration // how far the clocks were behind in the last hold, less what they have made up; 0 if unknown
	restored uint64        // the revision of the last restore that the line includes; see restore.go

	// The result of the last vote.
	agreed bool
	alone  bool          // there was no other clock to read
	spread time.Duration // between the clocks, if enough responded and no majority agrees
}

func (l *line) wall() span { return l.steady.add(l.lag) }

// doubt returns the downtime that does not count yet.
func (l *line) doubt() (d time.Duration) {
	for _, s := range l.steps {
		d += s.doubt
	}
	return d
}

// begin returns the line of a cluster that has none.
func begin(v vote) line { return line{steady: span{v.best(), v.best()}} }

// correct makes the wall time follow the majority, and counts the downtime that is beyond doubt.
func (l line) correct(v vote) line {
	majority, known := v.majority()
	_, l.agreed = v.agreed()
	l.alone = v.nodes == 1
	l.spread = 0
	l.steps = slices.Clone(l.steps) // copies of the line share them
	l.release(v)

	switch wall := l.wall(); {
	case !l.agreed && known:
		l.spread = majority.width()
	case !l.agreed || l.hold != 0 || wall.near(majority, precision):
	case majority.width() > Tolerance && wall.earliest > majority.latest:
		l.step(majority.latest - wall.earliest)
	default:
		l.step(v.best() - wall.earliest)
	}

	denied := !l.agreed && (!known || majority.earliest < l.wall().earliest-l.doubt()-MaxOffset)

	// A time daemon has had its chance since the boot, so the uptime ends the wait. It must not count as
	// synchronization, because a clock that nobody sets stays wrong.
	waited := l.alone && v.uptime >= Probation && l.doubt() <= maxPlausible
	l.settle((l.agreed && !l.alone) || v.vouched() || waited, denied)
	if !l.shared {
		l.count(0, l.lag)
	}
	return l
}

// step moves the wall time. A step back takes back downtime that is in doubt.
func (l *line) step(by time.Duration) {
	l.lag += by
	l.setback = max(l.setback-max(by, 0), 0)
	for i, back := len(l.steps)-1, -by; i >= 0 && back > 0; i-- {
		taken := min(back, l.steps[i].doubt)
		l.steps[i].doubt -= taken
		back -= taken
	}
	if by.Abs() > Tolerance {
		l.remember(step{at: l.steady.latest, by: by})
	}
}

// remember adds a step. If there are too many, it moves one into the next, which can only make
// records look younger. It takes the one that is smallest for the age of the records that this affects,
// or the steps of a clock that is set at every boot would gather in the latest, and stop retention.
func (l *line) remember(s step) {
	l.steps = append(slices.Clone(l.steps), s)
	if len(l.steps) <= maxSteps {
		return
	}

	cost := func(i int) float64 {
		return l.steps[i].by.Abs().Seconds() / (max(s.at-l.steps[i+1].at, 0).Seconds() + 1)
	}
	least := 0
	for i := range maxSteps {
		if cost(i) < cost(least) {
			least = i
		}
	}

	l.steps[least+1].by = min(l.steps[least+1].by+max(l.steps[least].by, 0), maxTime)
	l.steps[least+1].doubt += l.steps[least].doubt
	l.steps = slices.Delete(l.steps, least, least+1)
}

// settle counts the downtime that is short, confirmed, or has stood for Probation. Later downtime
// is a part of that wait, or a node that always runs briefly would never count any. Standing is not
// enough while it is denied: no majority of the clocks is past its beginning.
func (l *line) settle(confirmed, denied bool) {
	for i := range l.steps {
		s := &l.steps[i]
		stood := l.steady.earliest - s.at + l.doubt() - s.doubt
		if s.doubt == 0 {
			continue
		}
		if s.doubt > MaxOffset && (stood < Probation || denied) && !confirmed {
			break
		}
		l.count(i, s.doubt)
		s.by -= s.doubt
		s.doubt = 0
	}
	l.steps = slices.DeleteFunc(l.steps, func(s step) bool { return s.doubt == 0 && s.by.Abs() <= Tolerance })
}

// count moves d from the lag to the steady time, as if it had passed before step i.
func (l *line) count(i int, d time.Duration) {
	l.steady = l.steady.add(d)
	l.lag -= d
	for ; i < len(l.steps); i++ {
		l.steps[i].at += d
	}
}

// differs reports whether other nodes should copy l without delay if they have old.
func (l *line) differs(old *line) bool {
	return l.lag != old.lag || l.shared != old.shared || l.hold != old.hold || l.restored != old.restored ||
		(l.spread > 0) != (old.spread > 0) || !slices.Equal(l.steps, old.steps)
}

// narrow removes the uncertainty that copying has added to l, using the local line and clock
// where they are consistent with it. local may be nil.
func (l line) narrow(local *line, own instant) line {
	if local != nil && local.steady.near(l.steady, 0) {
		l.steady = span{max(l.steady.earliest, local.steady.earliest), min(l.steady.latest, local.steady.latest)}
	}
	if exact := (span{own, own}).add(-l.lag); l.steady.width() <= Tolerance && exact.near(l.steady, 0) {
		l.steady = exact
	}
	return l
}
