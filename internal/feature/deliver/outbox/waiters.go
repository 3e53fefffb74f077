package outbox

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
)

// Waiters counts callers that wait for deliveries. While there are any, work is not
// delayed to form larger batches. The zero value is ready to use.
type Waiters struct {
	n       atomic.Int32
	arrived notify.Signal
}

// Add adds a waiter.
func (w *Waiters) Add() {
	w.n.Add(1)
	w.arrived.Broadcast()
}

// Done removes a waiter.
func (w *Waiters) Done() { w.n.Add(-1) }

// Linger sleeps for d, or until there is a waiter or ctx ends.
func (w *Waiters) Linger(ctx context.Context, d time.Duration) {
	arrived := w.arrived.Wait()
	if w.n.Load() == 0 {
		_ = clock.Sleep(ctx, d, arrived)
	}
}
