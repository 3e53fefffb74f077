// Package clock abstracts time. Code that needs the current time or a timer takes a Clock.
// Inside a testing/synctest bubble, System uses virtual time.
//
// Choose the clock by what the time is for:
//
//   - A time of day that is only shown or logged, and a timer: the Clock that the node was given.
//     Tests replace it to make one node's clock wrong.
//   - An interval within one process, such as a timeout, a backoff or a lease: System().Now().
//     The given Clock also works in production, where its times carry a monotonic reading. In a
//     bubble they need not, and a test that sets the Clock would then stretch the interval.
//   - A time that is stored or sent, and later compared with another: neither. Use the cluster's
//     time, from topic/internal/clustertime.
package clock

import "time"

// Clock provides the current time and timers. It is safe for concurrent use.
type Clock interface {
	Now() time.Time
	// NewTimer returns a timer that sends the time on its channel once, after d.
	NewTimer(d time.Duration) Timer
	// NewTicker returns a ticker that sends the time on its channel every d. It drops ticks for
	// slow receivers.
	NewTicker(d time.Duration) Ticker
	// AfterFunc calls f in its own goroutine after d.
	AfterFunc(d time.Duration, f func()) Stopper
}

// Stopper cancels a timer. Stop reports whether the timer was still running.
type Stopper interface{ Stop() bool }

// Timer is like time.Timer.
type Timer interface {
	Stopper
	C() <-chan time.Time
	Reset(d time.Duration) bool
}

// Ticker is like time.Ticker.
type Ticker interface {
	C() <-chan time.Time
	Stop()
}

// System returns the system clock.
func System() Clock { return system{} }

type system struct{}

func (system) Now() time.Time                              { return time.Now() }
func (system) NewTimer(d time.Duration) Timer              { return timer{time.NewTimer(d)} }
func (system) NewTicker(d time.Duration) Ticker            { return ticker{time.NewTicker(d)} }
func (system) AfterFunc(d time.Duration, f func()) Stopper { return time.AfterFunc(d, f) }

type timer struct{ *time.Timer }

func (t timer) C() <-chan time.Time { return t.Timer.C }

type ticker struct{ *time.Ticker }

func (t ticker) C() <-chan time.Time { return t.Ticker.C }
