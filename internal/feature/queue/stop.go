package queue

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
)

// This file keeps the stop of a node from using up attempts. See ext.Stop.

// recallGrace is how long a handler has to return once its node has recalled the leases.
const recallGrace = 250 * time.Millisecond

// errRecalled replaces the error of a handler that the recall has interrupted.
var errRecalled = errors.New("the node has recalled its leases")

// A holder makes a stopping node wait for a worker, except while that has no lease. It is safe for
// concurrent use. A nil holder does nothing.
type holder struct {
	stop    *ext.Stop
	counted atomic.Bool
}

func (h *holder) set(holds bool) {
	switch {
	case h == nil || h.counted.Swap(holds) == holds:
	case holds:
		h.stop.AddHolders(1)
	default:
		h.stop.AddHolders(-1)
	}
}

// awaitResume waits while the node is stopping. It returns false once timeout has a value.
func (q *Queue) awaitResume(ctx context.Context, timeout <-chan time.Time) bool {
	resumed := q.service.stop.Resumed()
	return q.service.stop.Reason() == nil || q.awaitChannel(ctx, resumed, timeout)
}

// awaitChannel waits until a channel is closed, ctx ends or the node closes. It returns false once timeout has a value.
func (q *Queue) awaitChannel(ctx context.Context, closed <-chan struct{}, timeout <-chan time.Time) bool {
	select {
	case <-timeout:
		return false
	case <-closed:
	case <-ctx.Done():
	case <-q.service.env.Life.Done():
	}
	return true
}

// returnIfStuck returns m to its queue after a recall, unless its handler returns in time. The handler may
// still be at work, so m stays hidden for as long as a lease lasts.
func (w *worker) returnIfStuck(m Message, returned <-chan struct{}) {
	env := &w.service.env
	timer := time.NewTimer(recallGrace)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-returned:
		return
	case <-env.Life.Done():
		return
	}

	ctx, cancel := clock.CancelAfter(env.Life, env.CallTimeout)
	defer cancel()
	if err := w.settle(ctx, queuestate.Snooze, duration(leaseTiming(&m).Visibility), []Message{m}); err != nil {
		w.warn("could not return a queue message; it loses an attempt", m, err)
	}
	w.holder.set(false)
}
