package clustertime

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/engine/setting"
	"github.com/stelelog/stele/internal/notify"
)

// A restore is a start from the time of its backup. Restored records keep their append times, so the
// cluster needs the steps of the line that stamped them:
//
//  1. The backup holds that line's past.
//  2. The restore resumes it, and saves the result in a setting before it publishes its topics.
//  3. Each node adds the setting to its readings, until the leader's line includes it.
//
// Only steps forward are inherited. They can make the cluster's other records look younger, but never older.

// skips returns the steps forward, less what later steps have taken back.
func (l *line) skips() (all []step) {
	var back time.Duration
	for _, s := range slices.Backward(l.steps) {
		left := s.by - back
		back = max(-left, 0)
		if left > Tolerance {
			all = append(all, step{at: s.at, by: left})
		}
	}
	slices.Reverse(all)
	return all
}

// past returns what a restore needs of l besides the time of day, as a line without lag. It does not change as time
// passes or clocks drift, or an idle cluster would keep writing to its archive.
func (l line) past() (p line) {
	roundUp := func(d time.Duration) time.Duration { return (d + time.Second - 1).Truncate(time.Second) }
	for _, s := range l.skips() {
		p.steps = append(p.steps, step{at: roundUp(s.at + l.lag), by: s.by})
	}

	if l.hold != 0 {
		p.hold = maxTime
	}
	if l.hold != 0 || l.floor > l.wall().earliest {
		p.floor = l.floor
		p.setback = l.setback.Round(time.Second)
	}
	return p
}

// uneventful reports whether a past changes nothing.
func (l *line) uneventful() bool { return len(l.steps) == 0 && l.hold == 0 && l.floor == 0 }

// inherit resumes the past of a backup at the wall time of l. It returns what to add to l, and how much of the time
// since the backup has not passed. That is negative if the wall time is before the backup's.
func (l line) inherit(p line, taken instant) (added line, skipped time.Duration) {
	now := l.wall().earliest
	p.steady = span{taken, taken}
	p = p.resume(vote{clocks: []span{{now, now}}, nodes: 1})
	p.settle(true, false)
	if behind := p.wall().earliest - now; behind > MaxOffset {
		p.follow(behind) // a hold would move the time of day of a cluster that may be serving
	}

	added.revision = max(l.restored+1, uint64(l.steady.latest))
	added.steady = l.steady
	for _, s := range p.skips() {
		s.at += l.steady.latest - p.steady.earliest
		added.steps = append(added.steps, s)
	}
	if p.floor > now {
		added.floor = p.floor
		added.setback = p.setback
	}
	return added, now - p.steady.earliest
}

// with returns l with a result of inherit, unless that is nil or l includes it.
func (l line) with(added *line) line {
	if added == nil || added.revision <= l.restored {
		return l
	}

	l.restored = added.revision
	if added.floor > l.floor {
		l.floor = added.floor
		l.setback = added.setback
	}

	known := l.skips()
	all := slices.Clone(l.steps)
	for _, s := range added.steps {
		// The backup may be of this cluster, or have been restored before.
		same := func(k step) bool { return k.by == s.by && (k.at-s.at).Abs() <= stepSpread }
		switch i := slices.IndexFunc(l.steps, s.sameOrigin); {
		case slices.ContainsFunc(known, same):
		case i < 0:
			all = append(all, s)
		case s.by > all[i].by:
			all[i] = s
		}
	}
	slices.SortStableFunc(all, func(a, b step) int { return cmp.Compare(a.at, b.at) })

	l.steps = nil
	for _, s := range all {
		l.remember(s)
	}
	return l
}

// sameOrigin reports whether two long steps lead from the same time. If no downtime counts, each call of inherit
// yields a step from the backup's time to the present, which includes those of the calls before it.
func (s step) sameOrigin(k step) bool {
	long := min(s.by, k.by) > maxCorrection
	return long && k.doubt == 0 && ((s.at-s.by)-(k.at-k.by)).Abs() <= stepSpread
}

// A cachedPast is the setting of the last restore. It is valid until topics change, as when a restore publishes them.
type cachedPast struct {
	added   *line
	changed <-chan struct{}
}

// lastRestore returns what the last restore adds to the line, or nil.
func (c *Clock) lastRestore() *line {
	if cached := c.past.Load(); cached != nil && !notify.Closed(cached.changed) {
		return cached.added
	}

	_, changed := c.env.Meta.Watch()
	added, err := c.savedLine(pastKey)
	if err == nil {
		c.past.Store(&cachedPast{added, changed})
	}
	return added
}

// savedLine returns the line in a setting, or nil.
func (c *Clock) savedLine(key string) (*line, error) {
	value, ok, err := c.env.Meta.Setting(key)
	if err != nil || !ok {
		return nil, err
	}
	l, err := decodeLine([]byte(value))
	if err != nil {
		return nil, err
	}
	return l, nil
}

// Past returns the time of day for a backup, and what Inherit needs besides. That is nil if the clocks were never
// set. It works on a client too. Errors are those of Fetch.
func (c *Clock) Past(ctx context.Context) (time.Time, []byte, error) {
	r, err := c.Fetch(ctx)
	if err != nil {
		return time.Time{}, nil, err
	}

	p := r.Trusting().line.past()
	if p.uneventful() {
		return r.Stamp(), nil, nil
	}
	return r.Stamp(), p.append(nil), nil
}

// CheckPast returns an error if past is malformed.
func CheckPast(past []byte) error {
	_, err := decodeLine(past)
	return err
}

// Inherit continues the time of a backup, given the results of Past. A restore calls it before it publishes its
// topics, and adds the result, in ms, to the lag of each store.
func (c *Clock) Inherit(ctx context.Context, taken time.Time, past []byte) (lag int64, _ error) {
	r, err := c.Fetch(ctx)
	p := new(line)
	if err == nil && past != nil {
		p, err = decodeLine(past)
	}
	if err != nil {
		return 0, err
	}

	added, skipped := r.Trusting().line.inherit(*p, instantOf(taken))
	if added.uneventful() {
		return skipped.Milliseconds(), nil
	}

	// The checkpoint may not include a recent restore yet, whose setting this one replaces.
	if last, _ := c.savedLine(pastKey); last != nil && added.steady.near(last.steady, Probation) {
		added = added.with(last)
	}
	return skipped.Milliseconds(), setting.Set(ctx, c.env.Meta, pastKey, string(added.append(nil)))
}
