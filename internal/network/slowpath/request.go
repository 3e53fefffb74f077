package slowpath

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/network/netaddr"
)

// fit returns a timeout of at least d that leaves a request time for two round trips.
func fit(d, roundTrip time.Duration) time.Duration { return max(d, min(2*roundTrip, MaxStep)) }

// observe has f called with the round trip of the connection that each call is about to use. A transport reports none
// for an address without a connection, and a host's own transport may never do so.
func observe(ctx context.Context, f func(roundTrip time.Duration)) context.Context {
	return netaddr.Mark(ctx, func(m *netaddr.Marks) { m.OnRoundTrip = f })
}

// CancelAfter is like clock.CancelAfter, but allows a call two round trips if those take longer than d.
func CancelAfter(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	began := time.Now()
	timer := time.AfterFunc(d, func() { cancel(context.DeadlineExceeded) })

	observed := observe(ctx, func(roundTrip time.Duration) {
		if ctx.Err() == nil {
			timer.Reset(fit(d, roundTrip) - time.Since(began))
		}
	})
	return observed, func() {
		cancel(context.Canceled)
		timer.Stop()
	}
}

// A RoundTrip remembers the round trip of the latest call, for timeouts that are chosen before the next. The zero value
// is ready to use, and it is safe for concurrent use.
type RoundTrip struct{ latest atomic.Int64 }

// Observe returns a context whose calls update r.
func (r *RoundTrip) Observe(ctx context.Context) context.Context {
	return observe(ctx, func(roundTrip time.Duration) { r.latest.Store(int64(roundTrip)) })
}

// Fit returns d, or two round trips if those take longer.
func (r *RoundTrip) Fit(d time.Duration) time.Duration { return fit(d, time.Duration(r.latest.Load())) }
