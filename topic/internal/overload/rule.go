package overload

import (
	"math"
	"time"
)

const (
	// onset is how long calls must keep missing their deadlines before they are limited.
	onset = 250 * time.Millisecond
	// queueShare is the part of its spare time that an admitted call should spend in queues.
	queueShare = 0.35
	// firstCut is the factor of overload that the first limit assumes. A limit that is too low is corrected
	// sooner than one that is too high, because its calls are fast.
	firstCut = 5
	// futileTimeouts is how many times the callers' patience may pass before a limit that shortens no call is lifted.
	futileTimeouts = 5

	// noTimeout is the timeout of a call without a deadline. It leaves room for margins.
	noTimeout time.Duration = math.MaxInt64 / 4

	// Some callers give up on any service. Overload takes at least fewestAbandoned calls, and at least one for
	// every successesPerAbandoned successful calls.
	fewestAbandoned       = 10
	successesPerAbandoned = 4
)

// A call is what the rule knows of an admitted call.
type call struct {
	timeout  time.Duration // the time that it had on arrival
	admitted time.Time
	ownTime  time.Duration // spent in the host's code, which no limit shortens
	load     int           // the limited calls in progress at its admission, itself included; 0 if it is not limited
}

// A rule decides how many calls may be in progress. The zero value limits nothing.
type rule struct {
	limit    float64       // 0 while there is none
	timeout  time.Duration // the longest that a late call has had; calls with more time are not limited
	patience time.Duration // the longest that a late call's caller has waited; below timeout if callers cancel
	active   int           // calls in progress
	limited  int           // those of them that count against the limit

	abandoned int // the successes that it takes to outweigh the recently canceled calls without a deadline

	fastest time.Duration // of all successful calls, which is the latency without queues
	latest  time.Duration // of the last successful call

	newestLimited       time.Time // the latest admission of a call that counts against the limit
	newestSuccess       time.Time // the latest admission of a call that has succeeded
	firstLate, lastLate time.Time // of the current series of late calls
	needed              time.Time // when a call last waited or was late
	justified           time.Time // when a call last met its target or was late
}

// applies reports whether a call with a timeout is limited. The timeouts of an impatient caller say nothing about
// callers with more time. The margin covers calls that have used different parts of equal timeouts.
func (r *rule) applies(timeout time.Duration) bool {
	return r.limit > 0 && timeout <= r.timeout+r.timeout/8
}

// admits reports whether a call with a timeout may begin.
func (r *rule) admits(timeout time.Duration) bool {
	return !r.applies(timeout) || r.limited < int(r.limit)
}

// maxWait returns the longest that a call waits for its admission. A call without a deadline then begins
// regardless, because its caller has proved more patient than those who have given up.
func (r *rule) maxWait() time.Duration {
	if r.timeout == noTimeout {
		return r.patience + r.patience/8
	}
	return r.timeout
}

// hasTime reports whether a call that has waited can still be expected to succeed.
func (r *rule) hasTime(timeout, waited time.Duration) bool {
	// It loses nothing by trying, and no other call may end soon enough to give it another chance.
	if r.active == 0 || (r.limit > 0 && r.limited == 0) {
		return true
	}

	left := timeout - waited

	// Its caller probably gives up when the others did, unless it has already waited longer than any of them.
	if waited <= r.patience {
		left = min(left, r.patience-waited)
	}
	return left > r.latest+r.latest/2
}

// begin counts an admitted call.
func (r *rule) begin(now time.Time, timeout time.Duration) call {
	c := r.beginUnlimited(now, timeout)
	if r.applies(timeout) {
		r.limited++
		r.newestLimited = now
		c.load = r.limited
	}
	return c
}

// beginUnlimited counts a call that begins whatever the limit.
func (r *rule) beginUnlimited(now time.Time, timeout time.Duration) call {
	r.active++
	return call{
		timeout:  timeout,
		admitted: now,
	}
}

// end stops counting a call, whatever its result.
func (r *rule) end(c call) {
	r.active--
	if c.load > 0 {
		r.limited--
	}
}

// succeeded accounts for a call that finished in time.
func (r *rule) succeeded(c call, now time.Time) {
	r.abandoned = max(r.abandoned-1, 0)
	r.latest = max(now.Sub(c.admitted), 1)
	took := max(r.latest-c.ownTime, 1)
	if r.fastest == 0 || took < r.fastest {
		r.fastest = took
	}
	if c.admitted.After(r.newestSuccess) {
		r.newestSuccess = c.admitted
	}
	if c.load == 0 || r.limit == 0 {
		return
	}

	target := r.target(c)
	r.adjust(c, took, target)

	// If calls stay slow although the limit keeps falling, they are not slow because of this load.
	if took <= target {
		r.justified = now
	} else if now.Sub(r.justified) > futileTimeouts*r.patience {
		r.limit = 0
	}
}

// late accounts for a call that missed its deadline, or that its caller canceled after waiting for some time.
func (r *rule) late(c call, now time.Time, waited time.Duration) {
	// A queue delays all calls alike. If a much newer call has succeeded, this one waited for something else.
	took := now.Sub(c.admitted)
	if r.newestSuccess.Sub(c.admitted) > took/2 {
		return
	}

	// A deadline says how long a caller will wait. Without one, only many cancellations show that.
	if c.timeout == noTimeout {
		const many = fewestAbandoned * successesPerAbandoned
		r.abandoned = min(r.abandoned+successesPerAbandoned, 2*many)
		if r.abandoned < many {
			return
		}
	}

	if r.limit == 0 && now.Sub(r.lastLate) > max(waited, onset) {
		r.firstLate = now
		r.timeout = 0
		r.patience = 0
	}
	r.lastLate = now
	r.needed = now
	r.justified = now
	r.timeout = max(r.timeout, c.timeout)
	r.patience = max(r.patience, waited)

	switch {
	case r.limit == 0 && now.Sub(r.firstLate) >= onset:
		// The calls in progress are those that arrived within one timeout.
		share := min(float64(r.target(c))/float64(max(waited, 1)), 1)
		r.limit = max(float64(r.active)*share/firstCut, 1)
	case r.limit > 0 && c.load > 0:
		r.adjust(c, waited, min(r.target(c), waited/2))
	}
}

// stuck accounts for a call that spent its time outside the queues. Such calls must not fill the limit, above all
// if they wait for calls that the limit holds back.
func (r *rule) stuck(c call) {
	if c.load > 0 && r.limit > 0 {
		r.limit++
	}
}

// target returns how long a limited call should take, without its own time.
func (r *rule) target(c call) time.Duration {
	return r.fastest + time.Duration(queueShare*float64(max(min(c.timeout, r.patience)-c.ownTime-r.fastest, 0)))
}

func (r *rule) adjust(c call, took, target time.Duration) {
	s := Sample{
		Size: 1,
		Load: float64(c.load),
		Took: took,
	}
	r.limit = max(s.adjust(r.limit, target, 1), 1)
}

// relax lifts or raises a limit that no result will correct.
func (r *rule) relax(now time.Time) {
	switch {
	case r.limit == 0:
	case now.Sub(r.needed) > r.maxWait()+time.Second:
		r.limit = 0
	case r.timeout == noTimeout && now.Sub(r.newestLimited) >= max(onset, 2*r.fastest):
		// The calls that fill the limit have no deadline, so they may never end.
		r.limit = max(r.limit, float64(r.limited+1))
	}
}
