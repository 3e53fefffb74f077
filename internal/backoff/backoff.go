// Package backoff computes exponentially growing delays.
package backoff

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/stelelog/stele/internal/clock"
)

// Next returns the delay that follows last: twice as long, at least first and at
// most limit. Pass 0 as last to get the first delay.
func Next(last, first, limit time.Duration) time.Duration {
	if last > limit/2 {
		return limit
	}
	return min(max(2*last, first), limit)
}

// Nth returns first doubled n times, at most limit.
func Nth(n int, first, limit time.Duration) time.Duration {
	if first > limit>>n {
		return limit
	}
	return first << n
}

// Attempt returns the delay after a handler's nth failure, counted from 1: that of Nth, shortened
// by up to a quarter, given a random number.
func Attempt(n int, first, limit time.Duration, random uint64) time.Duration {
	d := Nth(max(n-1, 0), first, limit)
	return d - time.Duration(random%uint64(d/4+1))
}

// Total returns the bounds of the sum of Attempt's delays between so many attempts. It saturates at 292 years.
func Total(attempts int, first, limit time.Duration) (least, most time.Duration) {
	for n := range attempts - 1 {
		most += min(Nth(n, first, limit), math.MaxInt64-most)
	}
	return most - most/4, most
}

// MaxRequest is the longest delay of a Request.
const MaxRequest = 500 * time.Millisecond

// ErrSilent matches the error of a call that was not sent, because its node is known not to answer.
var ErrSilent = errors.New("the link is broken")

// maxSkipped is the number of silent nodes that a majority of five replicas survives.
const maxSkipped = 2

// Request spaces the attempts of one request. The zero value is ready to use.
type Request struct {
	last    time.Duration
	skipped int // silent nodes since the last delay
}

// Next returns the next delay, starting at 10 ms.
func (r *Request) Next() time.Duration {
	r.last = Next(r.last, 10*time.Millisecond, MaxRequest)
	return r.last
}

// Wait sleeps for the next delay, or until ctx ends or wake, if not nil, is closed.
func (r *Request) Wait(ctx context.Context, wake <-chan struct{}) {
	_ = clock.Sleep(ctx, r.Next(), wake)
}

// WaitAfter is Wait after an attempt that failed with err. Passing over a silent node is no reason
// to wait, unless the request meets nothing else.
func (r *Request) WaitAfter(ctx context.Context, err error) {
	if r.skipped < maxSkipped && errors.Is(err, ErrSilent) {
		r.skipped++
		return
	}
	r.skipped = 0
	r.Wait(ctx, nil)
}
