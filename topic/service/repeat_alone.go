package service

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/queue"
)

// leaseTime is the TTL of a job's lease. It equals the visibility of the queue, so a run outlasts the same
// outages with both.
const leaseTime = 30 * time.Second

// workAlone works the queue while this node holds the job's lease. With a lease for each run, the other nodes
// would take the waiting jobs only to return them, and out of order.
func (r *repeater) workAlone(ctx context.Context, q *stele.Queue, run jobHandler) error {
	leases, err := r.openLeases(ctx)
	if err != nil {
		return err
	}
	for ctx.Err() == nil {
		held, err := leases.Acquire(ctx, r.job.Name, lease.Options{TTL: leaseTime, Value: []byte(r.service.Node.Name())})
		if err != nil {
			return err
		}
		err = r.workWhile(ctx, held, q, run)

		closing, cancel := clock.CancelAfter(context.WithoutCancel(ctx), closeTime)
		_ = held.Release(closing) // otherwise it expires
		cancel()
		if err != nil {
			return err
		}
	}
	return nil
}

// workWhile works the queue until ctx or the lease ends, and returns when no handler runs.
func (r *repeater) workWhile(ctx context.Context, held *lease.Lease, q *stele.Queue, run jobHandler) error {
	running := make(chan struct{}, 1) // full during a run; the queue leaves behind one that ignores its timeout
	defer func() { running <- struct{}{} }()
	ctx, cancel := during(ctx, held)
	defer cancel()
	return q.Work(ctx, queue.WorkConfig{Drain: r.service.drain}, func(ctx context.Context, m stele.QueueMessage) error {
		select {
		case running <- struct{}{}:
			defer func() { <-running }()
		default:
			return awaitTurn(ctx, running)
		}
		ctx, cancel := during(ctx, held) // no drain for a lease that is lost
		defer cancel()
		defer r.reportIfHung(ctx)()
		return run(ctx, m)
	})
}

// awaitTurn holds a job until the run before it or ctx ends. It then returns the job, whose attempt and timeout
// thus start anew.
func awaitTurn(ctx context.Context, running chan struct{}) error {
	select {
	case running <- struct{}{}:
		<-running
	case <-ctx.Done():
	}
	return queue.Snooze(0)
}

// during returns a context that also ends with a lease.
func during(ctx context.Context, held *lease.Lease) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	stop := context.AfterFunc(held.Context(), func() { cancel(context.Cause(held.Context())) })
	return ctx, func() {
		stop()
		cancel(nil)
	}
}

// reportIfHung reports a problem from the end of a run's context until the returned function is called.
func (r *repeater) reportIfHung(ctx context.Context) (returned func()) {
	hung := r.service.Node.Internals().Problems.Track(problem.RecurringJobHung)
	reported := make(chan struct{})
	stop := context.AfterFunc(ctx, func() {
		defer close(reported)
		hung.Fail(r.subject(), fmt.Errorf("the handler ignores the end of its context: %w", context.Cause(ctx)))
	})
	return func() {
		if !stop() {
			<-reported
			hung.End()
		}
	}
}

func (r *repeater) openLeases(ctx context.Context) (*lease.Set, error) {
	return lease.Open(ctx, r.service.Node, r.job.Runs(), lease.Config{})
}

// probeLease makes a read and a write that change nothing.
func (r *repeater) probeLease(ctx context.Context) error {
	leases, err := r.openLeases(ctx)
	if err != nil {
		return err
	}
	if _, err := leases.Holder(ctx, r.job.Name); err != nil && !errors.Is(err, lease.ErrNotHeld) {
		return err
	}
	return leases.Advance(ctx, 0)
}
