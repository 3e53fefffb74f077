package group

import (
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/health/problem"
)

// With a dead-letter topic, a call that outlasts ProcessTimeout and RevokeTimeout hangs. Its record cannot
// be tried again, for two calls would overlap, so it is dead-lettered. The call keeps its share of
// Config.Concurrency until it returns.

// watch is like work, but lets t go on without a call that hangs.
func (d *dispatcher) watch(t *task, done chan<- *task) {
	r := t.record
	limit := d.cfg.ProcessTimeout + d.cfg.RevokeTimeout
	finished := make(chan *task, 1)
	timer := time.NewTimer(limit)
	defer timer.Stop()

	go d.work(&task{record: r, window: t.window}, finished)
	select {
	case call := <-finished:
		t.processed = call.processed
		t.err = call.err
		done <- t
		return
	case <-timer.C:
	}

	err := fmt.Errorf("%w of %v, and has not returned after %v", ErrProcessTimeout, d.cfg.ProcessTimeout, limit)
	hanging := d.service.env.Problems.Track(problem.ConsumerHung)
	hanging.Fail(claimOf(&r).subject(r.Offset), err)
	t.hung = true
	t.err = recordFailed(&r, err)
	done <- t

	// The call occupies a handler until it returns.
	<-finished
	hanging.End()
	d.returned <- struct{}{}
}

// leaveIfAllHang gives the partitions to the other members until a call returns. It first waits for the
// dead letters of the calls that hang.
func (d *dispatcher) leaveIfAllHang() {
	if d.hung < d.cfg.Concurrency || d.unsettled > 0 {
		return
	}
	ctx, cancel := d.withGrace(d.ctx, d.cfg.SessionTimeout)
	defer cancel()
	err := d.flush(ctx) // if it fails, the next owner repeats the records
	d.mu.Lock()
	left := d.stepAwayLocked()
	d.mu.Unlock()
	if left {
		d.log.Warn("consumer leaves its group until a handler returns", zap.Error(err))
	}
}
