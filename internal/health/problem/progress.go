package problem

import "time"

// Progress holds what a taker of work has done since its last success. A taker is a queue, a group's partition, a
// worker, a state machine, a delivery, a callback or a caller. A success resets its Progress to the zero value.
// The field names are part of the wire format.
type Progress struct {
	// Due is since when work has waited without any attempt.
	Due time.Time `json:",omitzero"`
	// Deadline is when the oldest attempt reaches its time limit.
	Deadline time.Time `json:",omitzero"`

	Failures                  int       `json:",omitempty"`
	FirstFailure, LastFailure time.Time `json:",omitzero"`
	// Blocked says that the last failure still holds: the work waits, and no attempt runs that could succeed.
	Blocked bool `json:",omitempty"`
	// Error is the last error, which can hold records.
	Error string `json:",omitempty"`
}

// Fail adds a failed attempt.
func (p *Progress) Fail(now time.Time, text string) {
	if p.Failures == 0 {
		p.FirstFailure = now
	}
	p.Failures++
	p.LastFailure = now
	p.Error = clip(text, maxDetail)
}

// Shift returns p for a clock that shows to when p's own shows from.
func (p Progress) Shift(from, to time.Time) Progress {
	for _, t := range []*time.Time{&p.Due, &p.Deadline, &p.FirstFailure, &p.LastFailure} {
		if !t.IsZero() {
			*t = to.Add(t.Sub(from))
		}
	}
	return p
}

// A Rule names the kinds that explain why one sort of taker makes no progress. A nil kind does not apply.
type Rule struct {
	Absent  *Kind // nothing takes the work
	Hung    *Kind // an attempt has passed its deadline
	Failing *Kind // all attempts fail

	// Failures is the least number of failures in a row that is more than bad luck.
	Failures int
	// Lapse, if not 0, ends Failing that long after the last failure, because the work may have ceased.
	Lapse time.Duration
}

// Judge returns the problem of a taker, if it has one. It is a pure function, and the only one that decides
// whether work has stopped.
func (r Rule) Judge(s Subject, p Progress, now time.Time) (_ Problem, stopped bool) {
	// A slow attempt that follows a failure may yet succeed, so its time does not count.
	failedUntil := p.LastFailure
	if p.Blocked {
		failedUntil = now
	}
	lapsed := r.Lapse > 0 && now.Sub(p.LastFailure) > r.Lapse

	switch {
	case r.Absent.lasted(p.Due, now):
		return r.Absent.since(p.Due, s, p.Error), true
	case r.Hung.lasted(p.Deadline, now):
		return r.Hung.since(p.Deadline, s, p.Error), true
	case r.Failing.lasted(p.FirstFailure, failedUntil) && p.Failures >= r.Failures && !lapsed:
		return r.Failing.since(p.FirstFailure, s, p.Error), true
	}
	return Problem{}, false
}

// lasted reports whether a condition has lasted long enough to be listed. k may be nil, and from zero.
func (k *Kind) lasted(from, until time.Time) bool {
	return k != nil && !from.IsZero() && until.Sub(from) >= k.After
}

func (k *Kind) since(t time.Time, s Subject, detail string) Problem {
	p := k.Of(s, detail)
	p.Since = t
	return p
}
