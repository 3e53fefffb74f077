package producer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

// DeliveryTimeout is how long records get if their node stops, or their producer is closed after a signal.
const DeliveryTimeout = 5 * time.Second

// reportGrace is how long a Close that has run out of time waits for the callbacks of the records that it has failed.
const reportGrace = 100 * time.Millisecond

// afterSignal returns a context that ends after DeliveryTimeout, or at the deadline of ctx if that is sooner.
func afterSignal(ctx context.Context) (context.Context, context.CancelFunc) {
	limit := DeliveryTimeout
	if deadline, ok := ctx.Deadline(); ok {
		limit = min(limit, time.Until(deadline))
	}
	return context.WithTimeout(context.WithoutCancel(ctx), limit)
}

// withReportGrace returns a context that lasts for reportGrace if ctx has ended, and otherwise ends with ctx.
func withReportGrace(ctx context.Context) (context.Context, context.CancelFunc) {
	if ctx.Err() == nil {
		return ctx, func() {}
	}
	return context.WithTimeout(context.WithoutCancel(ctx), reportGrace)
}

// A finish is the last delivery of a node that shuts down. It covers only the host's producers. Those of
// the library report to their own callers, and a lease's renewal must not delay the shutdown.
type finish struct {
	begun atomic.Bool
	over  atomic.Bool // a call of Finish has returned

	mu          sync.Mutex
	undelivered int   // records that have failed since it began
	cause       error // of the first
}

// GiveToHost makes Pool.Finish cover p.
func (p *Producer) GiveToHost() { p.ofHost.Store(true) }

func (p *Producer) finishing() bool { return p.pool.finish.begun.Load() && p.ofHost.Load() }

// Delivering reports whether one of the host's producers has records without a result.
func (pool *Pool) Delivering() bool {
	return slices.ContainsFunc(pool.all(), func(p *Producer) bool { return p.ofHost.Load() && p.buffer.taken() > 0 })
}

// Finish makes the host's producers refuse new records, and waits until the others have their results or
// ctx ends. It does not wait for callbacks, so a callback may call it. The records get only one
// such wait: once a call has returned, later calls return at once.
func (pool *Pool) Finish(ctx context.Context) {
	if pool.finish.over.Load() {
		return
	}
	defer pool.finish.over.Store(true)

	pool.finish.begun.Store(true)
	for _, p := range pool.all() {
		if p.finishing() {
			_ = p.buffer.empty(ctx, p.lifetime) // Undelivered reports what is left
		}
	}
}

// Undelivered returns an error that counts the records which have failed since Finish was first called. The count
// is complete after Abort. If there are none, it returns what Close would for one of the host's open producers, or nil.
func (pool *Pool) Undelivered() error {
	if err := pool.finish.failures(); err != nil {
		return err
	}

	// The host may leave it to the shutdown to close its producers.
	for _, p := range pool.all() {
		if err := p.unreported.peek(); err != nil && p.ofHost.Load() {
			return err
		}
	}
	return nil
}

// failures returns an error that counts the failed records, or nil.
func (f *finish) failures() error {
	f.mu.Lock()
	defer f.mu.Unlock()

	if f.undelivered == 0 {
		return nil
	}
	return raftlog.Unknown(fmt.Errorf("topic: %d record(s) of the node's producers may not have been delivered: %w",
		f.undelivered, wire.WithoutOutcome(f.cause)))
}

// countFailure accounts for a call that has failed.
func (f *finish) countFailure(e completion) {
	c := e.call
	callerWaits := !c.async && c.acked == 0
	if callerWaits && !errors.Is(e.err, record.ErrClosed) {
		return // an ordinary result, such as a conflict
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	f.undelivered += max(len(c.records), c.batched, c.acked)
	if f.cause == nil {
		f.cause = e.err
	}
}
