package overload

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

// A Limiter admits the calls that share one queue, such as a partition's. It is safe for concurrent use. A nil
// Limiter admits every call.
type Limiter struct {
	monitor *Monitor
	life    context.Context
	what    string

	available atomic.Int64 // the time of the last NoteAvailable, in Unix nanoseconds

	// A call without a deadline may never end, so it must not take the room of a call that has one.
	timed, untimed class
}

// A class holds the calls of a Limiter that share a limit.
type class struct {
	limiter  *Limiter
	limiting atomic.Bool // whether rule had a limit when a call last ended, which is when limits begin

	mu          sync.Mutex
	rule        rule
	waiting     line
	lastSuccess time.Time
	lastLate    error // of the last call that missed its deadline
}

// NewLimiter returns a Limiter for the writes to what, as in "partition orders/3". Once life has ended, it admits
// every call, so that the call fails for that reason.
func (m *Monitor) NewLimiter(life context.Context, what string) *Limiter {
	l := &Limiter{
		monitor: m,
		life:    life,
		what:    what,
	}
	l.timed.limiter = l
	l.untimed.limiter = l
	return l
}

// NewCommitLimiter is NewLimiter for concurrent transactions, whose records are delivered after the call. A single
// transactor commits in turn, and has not shown the fault that longer probes prevent.
func (m *Monitor) NewCommitLimiter(life context.Context, what string) *Limiter {
	l := m.NewLimiter(life, what)
	l.timed.rule.delivers = true
	l.untimed.rule.delivers = true
	return l
}

// classOf returns the class of calls with or without a deadline.
func (l *Limiter) classOf(timed bool) *class {
	if timed {
		return &l.timed
	}
	return &l.untimed
}

// A Ticket stands for an admitted call. The methods of the zero Ticket do nothing.
type Ticket struct {
	class   *class
	call    call
	arrived time.Time
}

// Admit waits until a call may begin. The caller must then call Done or Discard on the Ticket, once. A call
// never waits if its ctx is nil, cannot end or has ended. If ctx has no deadline, the wait is bounded.
//
// If ctx ends during the wait, the error matches ctx.Err() and has the outcome Retry.
func (l *Limiter) Admit(ctx context.Context) (Ticket, error) { return l.admit(ctx, "", nil) }

// AdmitUntil is like Admit, but also admits the call once closed is closed, as it does when its life ends.
func (l *Limiter) AdmitUntil(ctx context.Context, closed <-chan struct{}) (Ticket, error) {
	return l.admit(ctx, "", closed)
}

// AdmitInTurn is like Admit for a Limiter that several topics share. The waiting calls of the topics take turns.
func (l *Limiter) AdmitInTurn(ctx context.Context, topic string) (Ticket, error) {
	return l.admit(ctx, topic, nil)
}

// timeoutOf returns the time that ctx has left, or noTimeout.
func timeoutOf(ctx context.Context, now time.Time) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return min(deadline.Sub(now), noTimeout-1)
	}
	return noTimeout
}

func (l *Limiter) admit(ctx context.Context, topic string, closed <-chan struct{}) (Ticket, error) {
	if l == nil || ctx == nil || ctx.Done() == nil || ctx.Err() != nil {
		return Ticket{}, nil
	}

	now := time.Now()
	timeout := timeoutOf(ctx, now)
	c := l.classOf(timeout != noTimeout)

	c.mu.Lock()
	c.rule.relax(now)
	if c.rule.admits(timeout) {
		t := Ticket{c, c.rule.begin(now, timeout), now}
		c.mu.Unlock()
		return t, nil
	}

	c.rule.holdBack(now)
	w := &waiter{
		arrived:  now,
		timeout:  timeout,
		maxWait:  c.rule.maxWait(),
		admitted: make(chan Ticket, 1),
	}
	c.waiting.add(topic, w)
	c.mu.Unlock()
	return l.wait(ctx, closed, c, w)
}

// Limiting reports whether there may be a limit on calls with or without a deadline. It takes no lock.
func (l *Limiter) Limiting(timed bool) bool { return l != nil && l.classOf(timed).limiting.Load() }

// Usage returns such calls in progress as a fraction of their limit, or 0 if there is no limit.
func (l *Limiter) Usage(timed bool) float64 {
	if !l.Limiting(timed) {
		return 0
	}

	c := l.classOf(timed)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.rule.limit == 0 {
		return 0
	}
	return float64(c.rule.limited) / float64(c.rule.places())
}

// Spares reports whether a call for part, which is one of the queues behind l, should pass the limit of l. That is so
// if part is idle and was not slow lately, because the limit may be due to other queues alone.
func (l *Limiter) Spares(ctx context.Context, part *Limiter) bool {
	_, timed := ctx.Deadline()
	if !l.Limiting(timed) {
		return false
	}
	now := time.Now()

	own := part.classOf(timed)
	own.mu.Lock()
	latency, idle := own.rule.idleLatency(now)
	own.mu.Unlock()

	c := l.classOf(timed)
	c.mu.Lock()
	defer c.mu.Unlock()
	return idle && latency <= c.rule.target(call{timeout: timeoutOf(ctx, now)})
}

// NoteWaitIn must be called before a call is admitted to part, which is one of the queues behind l. If the call will wait
// there, it counts as held back by l too, so that l keeps its limit and its probes.
//
// A part cannot drain the queues that it shares with other parts. On its own it would take them for slow disks.
func (l *Limiter) NoteWaitIn(ctx context.Context, part *Limiter) {
	_, timed := ctx.Deadline()
	if !l.Limiting(timed) || !part.Limiting(timed) {
		return
	}
	now := time.Now()

	own := part.classOf(timed)
	own.mu.Lock()
	waits := !own.rule.admits(timeoutOf(ctx, now))
	own.mu.Unlock()

	c := l.classOf(timed)
	c.mu.Lock()
	defer c.mu.Unlock()

	// If other calls are fast, the part is slow for its own reasons, and they must not be limited for it.
	if waits && c.rule.limit > 0 && now.Sub(c.rule.lastFast) > c.rule.typical {
		c.rule.holdBack(now)
	}
}

// Join counts a call that another Limiter has admitted. It does not wait.
func (l *Limiter) Join(other Ticket) Ticket {
	if l == nil || other.class == nil {
		return Ticket{}
	}

	c := l.classOf(other.call.timeout != noTimeout)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rule.relax(other.call.admitted)
	return Ticket{c, c.rule.begin(other.call.admitted, other.call.timeout), other.arrived}
}

func (l *Limiter) wait(ctx context.Context, closed <-chan struct{}, c *class, w *waiter) (Ticket, error) {
	// A call that outlasts its wait cannot rely on other calls to end it.
	var poll <-chan time.Time
	if w.timeout > w.maxWait {
		ticker := time.NewTicker(onset)
		defer ticker.Stop()
		poll = ticker.C
	}

	for ctx.Err() == nil && l.life.Err() == nil && !notify.Closed(closed) {
		select {
		case t := <-w.admitted:
			return t, nil
		case <-poll:
			c.reconsider(w)
		case <-ctx.Done():
		case <-closed:
		case <-l.life.Done():
		}
	}

	// One sync of a busy disk can outlast a wait, so a success shortly before it counts too. An outage starts a limit
	// only after more time than that.
	recently := w.arrived.Add(-time.Since(w.arrived))

	c.mu.Lock()
	c.waiting.remove(w)
	working := c.lastSuccess.After(recently)
	lastLate := c.lastLate
	c.mu.Unlock()

	if len(w.admitted) > 0 { // it was admitted meanwhile
		(<-w.admitted).Discard()
	}

	switch {
	case ctx.Err() == nil:
		return Ticket{}, nil
	case working:
		err := &shedError{l.what, ctx.Err()}
		l.monitor.noteShed(time.Now(), err.Error())
		return Ticket{}, err
	}

	l.monitor.noteUnserved()
	if errors.Is(ctx.Err(), context.Canceled) || lastLate == nil {
		return Ticket{}, raftlog.Retry(ctx.Err())
	}

	// No call has succeeded, so this may be an outage. The admitted calls know more about its cause.
	err := fmt.Errorf("the call was not sent, because %s is overloaded or unavailable; an earlier call failed with: %w",
		l.what, wire.WithoutOutcome(lastLate))
	return Ticket{}, raftlog.Retry(err)
}

// reconsider uses any room that the passing of time has made, and admits a waiter regardless once it is overdue.
func (c *class) reconsider(w *waiter) {
	c.mu.Lock()
	defer c.mu.Unlock()

	now := time.Now()
	c.rule.relax(now)
	c.admitWaitersLocked(now)

	if len(w.admitted) == 0 && now.Sub(w.arrived) >= w.maxWait {
		c.waiting.remove(w)
		w.admitted <- Ticket{c, c.rule.beginUnlimited(now, w.timeout), w.arrived}
	}
}

// A shedError is the error of a call whose context ended while other calls took all capacity.
type shedError struct {
	what  string
	ended error // of its context
}

func (e *shedError) Error() string {
	return "the call was not sent, because " + e.what + " is overloaded: " + e.ended.Error()
}

func (e *shedError) Unwrap() []error { return []error{record.ErrOverloaded, e.ended} }

// errDiscarded is a result that is neither a success nor a missed deadline.
var errDiscarded = errors.New("overload: the call is no sample")

// Discard ends a call whose duration says nothing about the load.
func (t Ticket) Discard() { t.Done(errDiscarded) }

// SucceededAfter is Done(nil) for a call that has spent some of its time in the host's own code.
func (t Ticket) SucceededAfter(own time.Duration) {
	t.call.ownTime = own
	t.Done(nil)
}

// errStuck is the result of a call that Stuck ends.
var errStuck = errors.New("overload: the call was stuck in the host's code")

// Stuck ends a call that has used up its time in the host's own code.
func (t Ticket) Stuck() { t.Done(errStuck) }

// Done ends a call with its result. err may be shown to other callers, so it must not be the host's own error.
func (t Ticket) Done(err error) {
	if t.class != nil {
		t.DoneAt(time.Now(), err)
	}
}

// DoneAt is Done for a caller that has just read the system clock.
func (t *Ticket) DoneAt(now time.Time, err error) {
	c := t.class
	if c == nil {
		return
	}
	waited := now.Sub(t.arrived)
	c.limiter.noteResult(now, waited, err)

	c.mu.Lock()
	defer c.mu.Unlock()

	t.call.settleLoad()
	c.rule.end(t.call)
	switch {
	case err == nil:
		c.lastSuccess = now
		c.rule.succeeded(t.call, now)
	case c.limiter.monitor.noShedding: // only late calls start a limit
	case err == errStuck:
		c.rule.stuck(t.call)
	case errors.Is(err, context.DeadlineExceeded) && waited >= t.call.timeout: // not a shorter timeout within the call
		c.lastLate = err
		c.rule.late(t.call, now, t.call.timeout)
	case errors.Is(err, context.Canceled) && waited >= onset: // as when the client of an HTTP handler gives up
		c.rule.late(t.call, now, waited)
	}

	if limiting := c.rule.limit > 0; limiting != c.limiting.Load() { // a store for each call would cost as much as a lock
		c.limiting.Store(limiting)
	}

	c.admitWaitersLocked(now)
}

// admitWaitersLocked fills the room under the limit.
func (c *class) admitWaitersLocked(now time.Time) {
	var together *cohort
	for w := c.waiting.next(&c.rule, now); w != nil; w = c.waiting.next(&c.rule, now) {
		if together == nil {
			together = &cohort{load: c.rule.limited}
		}

		t := Ticket{c, c.rule.begin(now, w.timeout), w.arrived}
		t.call.cohort = together
		w.admitted <- t
	}
}
