package overload

import (
	"math"
	"time"
)

// The rule's first duty is to do no harm: with capacity to spare, as many calls must succeed as without it. Late calls
// alone prove nothing, because syncs vary and deadlines may be tight. Neither do slow calls, because with group commit
// the latency hardly depends on the load until the disk is saturated. So the rule has four parts:
//
//   - A limit starts only after a collapse, in which most calls are late for some time, and none is as fast as usual.
//   - It starts so low that the queues drain. The first calls then show the latency without queues.
//   - It moves towards the load at which calls take their target time, which leaves room for that latency.
//   - It ends when no call has had to wait for some time, or none has succeeded or been late.
//
// model_test.go compares the rule with having no limit. These rules lost there:
//
//   - Aim at a latency that was measured before the collapse, or only once. If the disks then become slower, the
//     rule sheds calls for ever.
//   - Always aim at maxShare. A checkpoint then makes all admitted calls late, and exempt calls wait as long.
//   - Let every late call lower the limit, or damp every rise. Many senders then do better, but slow syncs hold the
//     limit down.
//   - Wait for a longer collapse where calls are slow. Dozens of senders then keep less than 70% of the capacity.
//   - Count a slow call only as far as the limit was in use. Slow syncs then do less harm, but a producer's limit stays
//     too high while the limits of its partitions hold the calls back.
//   - Prolong every probe until its calls are as fast as before. If the disks have become slower, that sheds more calls.
//   - Cut when calls are late and raise otherwise, as TCP does. Tight deadlines then look like overload.

const (
	// In a collapse, late calls outnumber successful ones by fewestLate. It must last for onset, and for shortestCollapse
	// from the arrival of its first call, because one slow sync fails many calls that have little time.
	fewestLate       = 4
	onset            = 250 * time.Millisecond
	shortestCollapse = 2250 * time.Millisecond

	// A call that takes at most usualFactor times as long as the fastest has met no long queue.
	// With a larger factor, dozens of senders take each other's queues for the usual latency.
	usualFactor = 2

	// An admitted call should take between minShare and maxShare of its time. Within those bounds it may take spread
	// times as long as the fastest call, because a disk with group commit needs that long at 90% of its capacity.
	minShare = 0.35
	maxShare = 0.9
	spread   = 10

	// drainFactor divides the calls in progress, so that the queues drain. A limit that is too low is corrected sooner
	// than one that is too high, because its calls are fast.
	drainFactor = 48
	// probeInterval is how often the queues are drained again, to measure the latency without them.
	probeInterval = 8 * time.Second
	// probeRounds is how many round trips a probe measures. The first can wait behind a write that passes no limiter.
	probeRounds = 2

	// smallSender is the limit, per second of its callers' patience, below which a sender raises it more slowly.
	smallSender = 16

	// noTimeout is the timeout of a call without a deadline. It leaves room for margins.
	noTimeout time.Duration = math.MaxInt64 / 4
)

// A call is what the rule knows of an admitted call.
type call struct {
	timeout  time.Duration // the time that it had on arrival
	admitted time.Time
	ownTime  time.Duration // spent in the host's code, which no limit shortens
	load     int           // the limited calls in progress at its admission, itself included; 0 if it is not limited
	cohort   *cohort       // nil unless it has waited
}

// A cohort is the waiters that were admitted at one moment. They reach the queues in any order, so they get their loads in
// the order in which they end. Otherwise the first of them could wait behind all others, and its latency would cut the limit
// to one call.
type cohort struct {
	load int // of the last call that has ended, or the load before the admission
}

// settleLoad must be called once, when the call ends.
func (c *call) settleLoad() {
	if c.cohort != nil && c.load > 0 {
		c.cohort.load++
		c.load = c.cohort.load
	}
}

// withMargin covers calls that have used different parts of equal timeouts.
func withMargin(d time.Duration) time.Duration { return d + d/8 }

// A collapse describes the current series of late calls.
type collapse struct {
	began, lastLate time.Time
	excess          int // late calls that no success has outweighed

	timeout  robustMax     // of the late calls; calls with more time are not limited
	patience robustMax     // how long their callers have waited; below timeout if callers cancel
	typical  time.Duration // the moving average of those waits
}

// A rule decides how many calls may be in progress. The zero value limits nothing.
type rule struct {
	collapse

	delivers bool // a call that has succeeded causes further writes, which pass no limiter

	limit     float64 // 0 while there is none
	slowStart bool    // no call has met a queue since the queues were drained
	probing   int     // the round trips that a probe has yet to measure; only a fraction of the limit is used until then
	active    int     // calls in progress
	limited   int     // those of them that count against the limit

	fastest       time.Duration // of the successful calls since the queues were drained; 0 if there is none
	bestRound     time.Duration // of the calls that have ended a round of the current probe
	probed        time.Duration // bestRound of the last complete probe; 0 if this limit has had none
	fastestLately recentMin     // of the successful calls, with or without a limit
	latest        time.Duration // of the last successful call
	lastResult    time.Duration // of the last call that has succeeded or was late
	betterResult  time.Duration // the shorter of the last two such calls

	started       time.Time // when the limit began
	firstRound    time.Time // when the first round of the last probe ended
	drained       time.Time // when the limit or the last round of a probe began
	needed        time.Time // when a call last had to wait
	ended         time.Time // when a call last succeeded or was late
	lastFast      time.Time // when a call under the limit last succeeded without a long wait, outside a probe
	newestLimited time.Time // the latest admission of a call that counts against the limit
	newestSuccess time.Time // the latest admission of a call that has succeeded
}

// applies reports whether a call with a timeout is limited. The timeouts of impatient callers say nothing about
// callers with more time.
func (r *rule) applies(timeout time.Duration) bool {
	return r.limit > 0 && timeout <= withMargin(r.timeout.value())
}

// places returns how many limited calls may be in progress now.
func (r *rule) places() int {
	if r.probing > 0 {
		return max(int(r.limit/drainFactor), 1)
	}
	return int(r.limit)
}

// admits reports whether a call with a timeout may begin.
func (r *rule) admits(timeout time.Duration) bool {
	return !r.applies(timeout) || r.limited < r.places()
}

// maxWait returns the longest that a call waits for its admission. A call that has time left then begins
// regardless, because its caller has proved more patient than those who have given up.
func (r *rule) maxWait() time.Duration { return withMargin(r.patience.value()) }

// holdBack accounts for a call that has to wait, and starts a probe if one is due.
func (r *rule) holdBack(now time.Time) {
	r.needed = now

	// Probes follow the time of day, so that all senders drain the queues that they share at once.
	due := now.Truncate(probeInterval).Sub(r.drained) > r.typical

	// A probe can only harm if the target must be as high as it gets. The last measurement alone does not show that,
	// because it may have met a checkpoint, or a queue that had not drained.
	mayRise := spread*r.fastest < r.typical
	mayHalve := 2*spread*r.fastestLately.value() < r.typical
	if due && (mayRise || mayHalve) {
		r.probing = probeRounds
		r.drained = now
	}
}

// hasTime reports whether a call that has waited can still be expected to succeed.
func (r *rule) hasTime(timeout, waited time.Duration) bool {
	// It loses nothing by trying, and no other call may end soon enough to give it another chance.
	if r.active == 0 || (r.limit > 0 && r.limited == 0) {
		return true
	}

	left := timeout - waited

	// Its caller probably gives up when the others did, unless it has already waited longer than they.
	if patience := r.patience.value(); waited <= patience {
		left = min(left, patience-waited)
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

// noteLatency remembers the latency of a call that has succeeded or was late.
func (r *rule) noteLatency(now time.Time, took time.Duration) {
	r.betterResult = min(took, r.lastResult)
	r.lastResult = took
	r.ended = now
}

// idleLatency returns the latency that a lone call can hope for, or 0 if no call has ended lately. It returns false
// if calls are in progress.
func (r *rule) idleLatency(now time.Time) (time.Duration, bool) {
	if now.Sub(r.ended) > probeInterval {
		return 0, r.active == 0
	}
	return r.betterResult, r.active == 0
}

// succeeded accounts for a call that finished in time.
func (r *rule) succeeded(c call, now time.Time) {
	r.excess = max(r.excess-1, 0)
	r.latest = max(now.Sub(c.admitted), 1)
	r.noteLatency(now, r.latest)
	if c.admitted.After(r.newestSuccess) {
		r.newestSuccess = c.admitted
	}

	took := max(r.latest-c.ownTime, 1)
	r.fastestLately.add(now, took)
	if r.limit == 0 {
		// The other calls are then late because their deadlines are too tight, which no limit changes.
		if took <= usualFactor*r.fastestLately.value() {
			r.excess = 0
		}
		return
	}

	if r.probing == 0 && took <= spread*r.fastestLately.value() {
		r.lastFast = now
	}
	if r.endsRound(c) {
		if r.probing == probeRounds {
			r.fastest = 0
			r.firstRound = now
			r.bestRound = took
		}
		r.bestRound = min(r.bestRound, took)
		if r.probing > 1 || !r.awaitsDeliveries(now, took) {
			r.probing--
		}
		if r.probing == 0 { // the first round alone proves nothing
			r.probed = r.bestRound
		}
		r.slowStart = true
		r.drained = now
	}
	if r.fastest == 0 || took < r.fastest {
		r.fastest = took
	}

	switch {
	case c.load > 0:
		r.adjust(c, took, r.target(c))
	case c.admitted.Before(r.started) && r.excess == 0:
		// Calls succeed under the old load after all, so the collapse was only a stall.
		r.limit++
	}
}

// endsRound reports whether a call has met the drained queues in the current round of a probe.
func (r *rule) endsRound(c call) bool {
	if r.probing == 0 || c.load == 0 {
		return false
	}

	// Calls that other limiters admit can keep the load up, so the time is bounded too.
	after := c.admitted.Sub(r.drained)
	return (after >= 0 && c.load <= r.places()) || after > r.typical
}

// awaitsDeliveries reports whether the last round of a probe must be repeated, given the latency of its call.
// Deliveries keep the disks busy for some rounds after the calls that caused them. A probe that ended meanwhile
// would take their queue for slow disks.
func (r *rule) awaitsDeliveries(now time.Time, took time.Duration) bool {
	queued := min(took, r.fastest) > 2*usualFactor*r.fastestLately.value()

	// The disks may really have become slower, and then no round is ever fast.
	hasTime := now.Sub(r.firstRound)+took < min(r.typical, probeInterval/4)
	return r.delivers && queued && hasTime
}

// late accounts for a call that missed its deadline, or that its caller canceled after waiting for some time.
func (r *rule) late(c call, now time.Time, waited time.Duration) {
	// A queue delays all calls alike. If a much newer call has succeeded, this one waited for something else.
	took := now.Sub(c.admitted)
	if r.newestSuccess.Sub(c.admitted) > took/2 {
		return
	}
	r.noteLatency(now, waited)

	if r.limit == 0 && (r.excess == 0 || now.Sub(r.lastLate) > max(waited, onset)) {
		r.collapse = collapse{typical: waited}
	}
	if r.excess == 0 {
		r.began = now
	}
	r.lastLate = now
	r.excess++

	// Some calls are late on any cluster, so they change no limit, nor the calls to which it applies.
	collapsed := r.excess >= fewestLate
	if collapsed || r.limit == 0 {
		r.timeout.add(c.timeout)
		r.patience.add(waited)
	}
	if !collapsed {
		return
	}
	r.typical += (waited - r.typical) / 8

	if r.limit == 0 {
		if now.Sub(r.began) >= max(onset, shortestCollapse-r.patience.value()) {
			r.start(now)
		}
		return
	}

	// However long a stall lasts, a few successes show that it is over.
	r.excess = min(r.excess, 2*fewestLate)

	// One slow sync fails many calls at once, which says as little about a limit as about the need for one.
	if c.load > 0 && now.Sub(r.began) >= onset {
		r.adjust(c, waited, min(r.target(c), waited/2))
	}
}

// start sets the first limit.
func (r *rule) start(now time.Time) {
	r.limit = max(float64(r.active)/drainFactor, 1)
	r.slowStart = true
	r.probing = 0
	r.excess = min(r.excess, 2*fewestLate)
	r.fastest = 0
	r.probed = 0
	r.started = now
	r.drained = now
	r.needed = now
}

// stuck accounts for a call that spent its time outside the queues. Such calls must not fill the limit, above all
// if they wait for calls that the limit holds back.
func (r *rule) stuck(c call) {
	if c.load > 0 && r.limit > 0 {
		r.limit++
		r.probing = 0 // a probe would leave the new room unused, and only a success ends it
	}
}

// target returns how long a limited call should take, without its own time.
func (r *rule) target(c call) time.Duration {
	expected := c.timeout
	longest := c.timeout

	// Its caller probably gives up first. The late callers are the less patient ones, so it may have more time than they.
	if c.timeout > r.maxWait() {
		expected = r.typical
		longest = min(2*r.typical, r.patience.value())
	}

	lowest := minShare * float64(expected-c.ownTime)
	highest := maxShare * float64(longest-c.ownTime)
	if r.fastest == 0 {
		return max(time.Duration(highest), 1)
	}

	// Most calls may be much slower than the fastest even without a queue, as when they go to a slower disk.
	room := max(spread*r.fastest, usualFactor*r.probed)
	return max(time.Duration(min(max(lowest, float64(room)), highest)), 1)
}

// adjust moves the limit by the latency of a limited call.
func (r *rule) adjust(c call, took, target time.Duration) {
	s := Sample{
		Size: 1,
		Load: float64(c.load),
		Took: took,
	}

	// A small sender is probably one of many, and its latency does not yet show that the others are raising their
	// limits too. It goes only part of the way, or together they would overshoot the deadline. If the target leaves no
	// room for a long queue, round trips are so long that such caution would hold calls back long after a stall.
	small := r.limit < smallSender*r.typical.Seconds() && usualFactor*r.fastestLately.value() < target
	aim := target
	if took < target && small {
		aim = time.Duration(math.Sqrt(float64(took) * float64(target)))
	}
	estimate := max(s.adjust(r.limit, aim, 1), 1)

	// With a tight deadline, even a call under a light load is near its target. That does not show too high a limit.
	if took <= target && target <= spread*r.fastest {
		estimate = max(estimate, r.limit)
	}

	// With a tight deadline, the estimate is hardly above the load. While calls meet no queue, the limit therefore
	// doubles in each round trip, as in TCP's slow start. A small sender does that only until it first meets a queue.
	// A larger sender resumes slow start, or one slow call would end it permanently. If small senders resumed it too,
	// they would overshoot together.
	switch queued := took > min(target, r.fastest+(target-r.fastest)/3); {
	case queued:
		r.slowStart = estimate < 3
	case (r.slowStart || !small) && float64(2*c.load) > r.limit:
		estimate = max(estimate, r.limit+1)
	}
	r.limit = estimate
}

// relax lifts or raises a limit that no result will correct.
func (r *rule) relax(now time.Time) {
	switch {
	case r.limit == 0:
	case max(now.Sub(r.needed), now.Sub(r.ended)) > r.maxWait()+time.Second:
		// Under overload, calls keep waiting, and others keep succeeding or being late. Calls that hang, or that fail
		// for their own reasons, would otherwise hold the limit down.
		r.limit = 0
		r.excess = 0
	case r.timeout.value() == noTimeout && now.Sub(r.newestLimited) >= max(onset, 2*r.latest):
		// The calls that fill the limit have no deadline, so they may never end.
		r.limit = max(r.limit, float64(r.limited+1))
		r.probing = 0
	}
}
