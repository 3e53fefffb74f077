package group

import (
	"context"
	"fmt"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/internal/invalid"
)

// Run implements stele.Consumer.Run.
func (c *Consumer) Run(ctx context.Context, handler func(context.Context, Record) error) error {
	if handler == nil {
		return invalid.Field("handler", "nil", "a function")
	}
	if err := c.takeTurn(ctx); err != nil {
		return wrap(err, "run", c.cfg.Group)
	}
	defer c.endTurn(c.cfg.idleTimeout())
	c.setInRun(true)
	defer c.setInRun(false)

	run := runner{c, hostcall.NewSite(c.log, "handler"), handler}
	var err error
	if c.cfg.Concurrency > 1 || c.cfg.retries() {
		err = run.concurrently(ctx)
	} else {
		err = run.inOrder(ctx)
	}

	if c.open.Err() == nil { // otherwise Close commits
		ctx, cancel := c.withGrace(ctx, c.cfg.SessionTimeout)
		defer cancel()
		if failed := c.flush(ctx); failed != nil {
			err = fmt.Errorf("%w (the last commit failed: %v)", err, failed)
		}
	}
	return wrap(err, "run", c.cfg.Group)
}

func (c *Consumer) setInRun(inRun bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.inRun = inRun
}

// A runner is one call of Run.
type runner struct {
	*Consumer
	site    *hostcall.Site
	handler func(context.Context, Record) error
}

// call reports whether r was processed, and returns an error if Run has to end.
func (run runner) call(ctx context.Context, r *Record) (processed bool, err error) {
	run.service.records.Add(1)
	timedOut, err := run.process(ctx, run.site, r, func(ctx context.Context) error { return run.handler(ctx, run.forHandler(r)) })

	// Without retries, the error would end Run, and a program that exits could hold up the very rollout that it waits for.
	early := false
	if err != nil && !timedOut && !run.cfg.retries() {
		run.site.Run(func() { early = run.awaitsUpgrade(r, err) })
	}
	if early {
		_ = clock.Sleep(ctx, ext.MinExcusedDelay, nil) // the record is delivered again either way
		return false, nil
	}

	if err != nil && (timedOut || claimOf(r).owned()) {
		return false, recordFailed(r, err)
	}
	return err == nil, nil
}

// forHandler returns r in a form that the handler may change.
func (run runner) forHandler(r *Record) Record {
	own := *r
	deliveryOf(&own).Attempt = new(ident.Attempt)
	deliveryOf(&own).Attempt.BeginRun()
	if run.cfg.retries() { // otherwise a failed record is read again
		own.Record = batch.CloneRecord(r.Record)
	}
	return own
}

// whileOwned returns a context that ends with ctx or with the ownership of k.
func (k *claim) whileOwned(ctx context.Context) (context.Context, context.CancelFunc) {
	owned, cancel := context.WithCancel(ctx)
	stop := context.AfterFunc(k.lifetime, cancel)
	return owned, func() { stop(); cancel() }
}

func (run runner) inOrder(ctx context.Context) error {
	var r Record
	err := run.next(ctx, &r)
	for err == nil {
		err = run.partition(ctx, &r)
	}
	return err
}

// partition handles *r and its successors, until *r belongs to another claim.
func (run runner) partition(ctx context.Context, r *Record) error {
	k := claimOf(r)
	owned, cancel := k.whileOwned(ctx)
	defer cancel()
	for claimOf(r) == k {
		if err := run.handle(owned, r); err != nil {
			return err
		}
		if err := run.next(ctx, r); err != nil {
			return err
		}
	}
	return nil
}

// handle marks r as processed, or arranges for it to be delivered again.
func (run runner) handle(ctx context.Context, r *Record) (err error) {
	k := claimOf(r)
	processed := false
	defer func() { // also if the handler calls runtime.Goexit
		run.mu.Lock()
		defer run.mu.Unlock()
		if processed {
			run.markLocked(k, deliveryOf(r).After)
		} else if k.owned() {
			k.delivered.Offset = r.Offset
			if deliveryOf(r).Previous < 0 && k.processed.IsOldest() {
				// The group has not begun here, so there is no offset to commit or to hand over.
				k.delivered = k.processed
				k.last = -1
			}
			k.stopFetching()
			run.updateStreamLocked(k)
			run.releaseIfIdleLocked(k)
		}
	}()
	processed, err = run.call(ctx, r)
	return err
}
