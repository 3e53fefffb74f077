package overload

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/wire"
	"github.com/stelelog/stele/topic/record"
)

// A Limiter admits the calls that share one queue, such as a partition's. It is safe for concurrent use. A nil
// Limiter admits every call.
type Limiter struct {
	monitor *Monitor
	life    context.Context
	what    string

	available atomic.Int64 // the time of the last NoteAvailable, in Unix nanoseconds
	limiting  atomic.Bool  // whether rule had a limit when a call last ended, which is when limits begin

	mu        sync.Mutex
	rule      rule
	waiting   list.List // of *waiter, the newest first; each is a blocked caller with a deadline
	successes uint64
	lastLate  error // of the last call that missed its deadline
}

// NewLimiter returns a Limiter for the writes to what, as in "partition orders/3". Once life has ended, it admits
// every call, so that the call fails for that reason.
func (m *Monitor) NewLimiter(life context.Context, what string) *Limiter {
	return &Limiter{
		monitor: m,
		life:    life,
		what:    what,
	}
}

type waiter struct {
	deadline  time.Time
	timeout   time.Duration
	successes uint64      // of the Limiter, on arrival
	admitted  chan Ticket // receives once
}

// A Ticket stands for an admitted call. The methods of the zero Ticket do nothing.
type Ticket struct {
	limiter  *Limiter
	call     call
	deadline time.Time // zero if the call has none; the rule then does not know of the call
}

// Admit waits until a call may begin. The caller must then call Done or Discard on the Ticket, once. A call
// without a deadline never waits, nor does one whose ctx is nil or has ended.
//
// If ctx ends during the wait, the error matches ctx.Err() and has the outcome Retry.
func (l *Limiter) Admit(ctx context.Context) (Ticket, error) {
	if l == nil || ctx == nil || ctx.Done() == nil || ctx.Err() != nil {
		return Ticket{}, nil
	}

	now := clock.System().Now()
	deadline, ok := ctx.Deadline()
	if !ok {
		return Ticket{limiter: l, call: call{admitted: now}}, nil
	}
	timeout := deadline.Sub(now)

	l.mu.Lock()
	l.rule.relax(now)
	if l.rule.admits(timeout) {
		t := Ticket{l, l.rule.begin(now, timeout), deadline}
		l.mu.Unlock()
		return t, nil
	}

	l.rule.needed = now
	place := l.waiting.PushFront(&waiter{
		deadline:  deadline,
		timeout:   timeout,
		successes: l.successes,
		admitted:  make(chan Ticket, 1),
	})
	l.mu.Unlock()
	return l.wait(ctx, place)
}

// Limiting reports whether there may be a limit. It takes no lock.
func (l *Limiter) Limiting() bool { return l != nil && l.limiting.Load() }

// Usage returns the calls in progress as a fraction of the limit, or 0 if there is no limit.
func (l *Limiter) Usage() float64 {
	if !l.Limiting() {
		return 0
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	if l.rule.limit == 0 {
		return 0
	}
	return float64(l.rule.limited) / math.Floor(l.rule.limit)
}

// Join counts a call that another Limiter has admitted. It does not wait.
func (l *Limiter) Join(other Ticket) Ticket {
	if l == nil || other.deadline.IsZero() {
		return Ticket{}
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	l.rule.relax(other.call.admitted)
	return Ticket{l, l.rule.begin(other.call.admitted, other.call.timeout), other.deadline}
}

func (l *Limiter) wait(ctx context.Context, place *list.Element) (Ticket, error) {
	w := place.Value.(*waiter)
	select {
	case t := <-w.admitted:
		return t, nil
	case <-ctx.Done():
	case <-l.life.Done():
	}

	l.mu.Lock()
	l.waiting.Remove(place)
	working := l.successes > w.successes
	lastLate := l.lastLate
	l.mu.Unlock()

	if len(w.admitted) > 0 { // it was admitted meanwhile
		(<-w.admitted).Discard()
	}

	switch {
	case ctx.Err() == nil:
		return Ticket{}, nil
	case working:
		err := &shedError{l.what, ctx.Err()}
		l.monitor.noteShed(clock.System().Now(), err.Error())
		return Ticket{}, err
	case errors.Is(ctx.Err(), context.Canceled) || lastLate == nil:
		return Ticket{}, raftlog.Retry(ctx.Err())
	}

	// No call has succeeded, so this may be an outage. The admitted calls know more about its cause.
	err := fmt.Errorf("the call was not sent, because %s is overloaded or unavailable; an earlier call failed with: %w",
		l.what, wire.WithoutOutcome(lastLate))
	return Ticket{}, raftlog.Retry(err)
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

// errStuck is the result of a call that Stuck ends.
var errStuck = errors.New("overload: the call was stuck in the host's code")

// Stuck ends a call that has used up its time in the host's own code.
func (t Ticket) Stuck() { t.Done(errStuck) }

// Done ends a call with its result. err may be shown to other callers, so it must not be the host's own error.
func (t Ticket) Done(err error) {
	if t.limiter != nil {
		t.DoneAt(clock.System().Now(), err)
	}
}

// DoneAt is Done for a caller that has just read the system clock.
func (t *Ticket) DoneAt(now time.Time, err error) {
	l := t.limiter
	if l == nil {
		return
	}
	if t.deadline.IsZero() {
		l.noteUnlimited(t.call.admitted, now, err)
		return
	}
	waited := t.call.timeout - t.deadline.Sub(now)

	l.mu.Lock()
	defer l.mu.Unlock()

	l.rule.end(t.call)
	switch {
	case err == nil:
		l.successes++
		l.rule.succeeded(t.call, now)
	case err == errStuck:
		l.rule.stuck(t.call)
	case errors.Is(err, context.DeadlineExceeded) && !now.Before(t.deadline): // not a shorter timeout within the call
		l.lastLate = err
		l.rule.late(t.call, now, t.call.timeout)
	case errors.Is(err, context.Canceled) && waited >= onset: // as when the client of an HTTP handler gives up
		l.rule.late(t.call, now, waited)
	}

	if limiting := l.rule.limit > 0; limiting != l.limiting.Load() { // a store for each call would cost as much as a lock
		l.limiting.Store(limiting)
	}

	// The newest calls have the most time left. Concurrent calls have no order that this could break.
	for l.waiting.Len() > 0 {
		w := l.waiting.Front().Value.(*waiter)
		if !l.rule.admits(w.timeout) || !l.rule.hasTime(w.timeout, w.timeout-w.deadline.Sub(now)) {
			return
		}
		l.waiting.Remove(l.waiting.Front())
		w.admitted <- Ticket{l, l.rule.begin(now, w.timeout), w.deadline}
	}
}
