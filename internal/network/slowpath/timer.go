// Package slowpath has timeouts that tell a slow path from a dead one. They grow only with evidence that the path is
// slow, so a dead address on a fast network costs no more than the base timeout.
//
// A [Timer] limits the steps of opening a connection. [CancelAfter] and [RoundTrip] limit a small request on an
// open connection.
package slowpath

import (
	"context"
	"net/http/httptrace"
	"sync"
	"time"
)

const (
	// MaxStep limits a lookup, and the time by which any other step may exceed its base timeout. A resolver waits 5 s
	// for each of up to three name servers that are down.
	MaxStep = 20 * time.Second
	// maxTotal limits the time by which all steps together may exceed the base timeout.
	maxTotal = time.Minute
)

// A Timer expires when a step of opening a connection takes too long. A step may take the base timeout, plus twice
// as long as the earlier steps took together. The lookup of a name has its own limit, and does not count among those.
//
// A Timer is the context to dial with. It learns of lookups and sockets from package net, also through a host's
// dialer. It is not canceled when it expires, but its deadline is that of the current step: net.Dialer divides this
// time among the addresses of a name. It is safe for concurrent use.
type Timer struct {
	context.Context
	limits  Limits
	end     time.Time
	expired chan struct{}

	mu      sync.Mutex
	timer   *time.Timer
	began   time.Time // of the first step after the lookup
	due     time.Time
	looking bool // the current step is a lookup
	stopped bool
}

// Limits configures a Timer.
type Limits struct {
	// Step is the base timeout.
	Step time.Duration
	// Lookup limits the lookup of a name.
	Lookup time.Duration
	// Known is how long the path is known to take for a response, or 0. Steps are limited as if that much had passed.
	Known time.Duration
}

// NewTimer starts the first step. The caller must call Stop.
func NewTimer(ctx context.Context, limits Limits) *Timer {
	now := time.Now()
	t := &Timer{
		limits:  limits,
		end:     now.Add(limits.Step + maxTotal),
		expired: make(chan struct{}),
		began:   now,
	}
	t.Context = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		DNSStart: func(httptrace.DNSStartInfo) { t.noteLookup(true) },
		DNSDone:  func(httptrace.DNSDoneInfo) { t.noteLookup(false) },
		ConnectDone: func(_, _ string, err error) {
			if err == nil {
				t.Step()
			}
		},
	})

	t.mu.Lock()
	defer t.mu.Unlock()
	t.timer = time.AfterFunc(limits.Step, t.expire)
	t.allowLocked(limits.stepAfter(0))
	return t
}

// stepAfter returns the limit of a step that follows others, which took elapsed together.
func (l Limits) stepAfter(elapsed time.Duration) time.Duration {
	return l.Step + min(2*max(elapsed, l.Known), MaxStep)
}

// Step ends the current step and starts the next.
func (t *Timer) Step() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.allowLocked(t.limits.stepAfter(time.Since(t.began)))
}

func (t *Timer) noteLookup(looking bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	t.looking = looking
	if looking {
		t.allowLocked(t.limits.Lookup)
		return
	}
	t.began = time.Now()
	t.allowLocked(t.limits.stepAfter(0))
}

func (t *Timer) allowLocked(d time.Duration) {
	if t.stopped {
		return
	}
	d = min(d, time.Until(t.end))
	t.due = time.Now().Add(d)
	t.timer.Reset(d)
}

func (t *Timer) expire() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.stopped || time.Now().Before(t.due) { // a step may have ended while the timer fired
		return
	}
	t.stopped = true
	close(t.expired)
}

// Expired returns a channel that is closed when a step has taken too long.
func (t *Timer) Expired() <-chan struct{} { return t.expired }

// Deadline returns the end of the current step, or the parent's deadline if that is earlier.
func (t *Timer) Deadline() (time.Time, bool) {
	t.mu.Lock()
	due := t.due
	t.mu.Unlock()

	if parent, ok := t.Context.Deadline(); ok && parent.Before(due) {
		return parent, true
	}
	return due, true
}

// LookingUp reports whether the current step is the lookup of a name.
func (t *Timer) LookingUp() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.looking
}

// Elapsed returns the time since the lookup ended, or without one, since the start.
func (t *Timer) Elapsed() time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	return time.Since(t.began)
}

// Stop releases the timer, which then never expires.
func (t *Timer) Stop() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.stopped = true
	t.timer.Stop()
}
