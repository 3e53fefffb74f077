package group

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/drain"
	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/topic"
)

// Heartbeats show only that a consumer's process is alive. The timeouts in this file
// take the partitions from one whose application has stopped consuming.

// An idleTimer runs between two calls. Its address tells a late callback that it is stale.
type idleTimer struct{ *time.Timer }

func (c *config) idleTimeout() time.Duration { return cmp.Or(c.IdleTimeout, 5*time.Minute) }

// endsBatch reports whether a Poll that failed with err merely ends a batch which the
// application collects from several, and has yet to process and commit.
func (c *Consumer) endsBatch(err error) bool {
	if c.cfg.IdleTimeout != 0 || !errors.Is(err, context.DeadlineExceeded) {
		return false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, k := range c.mu.claims {
		if k.owned() && k.processed.Before(k.delivered) {
			return true
		}
	}
	return false
}

// expectCall makes the consumer leave unless Poll or Run is called within d, if that is
// positive.
func (c *Consumer) expectCall(d time.Duration) {
	if d <= 0 {
		return
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopIdleTimerLocked()
	if c.mu.closing || c.mu.drivers > 0 {
		return
	}

	timer := new(idleTimer)
	c.mu.idle = timer
	timer.Timer = time.AfterFunc(d, func() {
		c.mu.Lock()
		left := c.mu.idle == timer && c.stepAwayLocked()
		c.mu.Unlock()
		if left {
			c.log.Warn("consumer leaves its group until the next call of Poll or Run", zap.Duration("idle", d))
		}
	})
}

func (c *Consumer) stopIdleTimerLocked() {
	if c.mu.idle != nil {
		c.mu.idle.Stop()
		c.mu.idle = nil
	}
}

// stepAwayLocked gives up all partitions and the membership until comeBack. It reports
// false if they are already gone.
func (c *Consumer) stepAwayLocked() bool {
	if c.mu.away || c.lifetime.Err() != nil {
		return false
	}
	c.mu.away = true
	c.mu.leaving = true
	for _, k := range c.mu.claims {
		if k.owned() {
			c.loseLocked(k)
		}
	}
	return true
}

// comeBack notes a call of Poll or Run.
func (c *Consumer) comeBack() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.stopIdleTimerLocked()
	c.endBatchLocked()
	if c.mu.away {
		c.mu.away = false
		c.called.set()
	}
}

// process calls a handler for r, and counts the result.
func (c *Consumer) process(ctx context.Context, site *hostcall.Site, r *Record, f func(context.Context) error) (timedOut bool, err error) {
	if p := c.service.env.Propagator; p != nil {
		handler := f
		f = func(ctx context.Context) error {
			return p.Process(ctx, c.cfg.Group, r.Topic, topic.Position{Partition: r.Partition, Offset: r.Offset}, &r.Record, handler)
		}
	}

	c.service.handlers.Add(1)
	defer c.service.handlers.Add(-1)

	claimOf(r).calls.Begin()
	defer claimOf(r).calls.End()
	if timedOut, err = c.limit(ctx, site, r, f); err == nil {
		claimOf(r).handled.Processed.Add(1)
		c.reportSuccess(r)
	} else if timedOut || (ctx.Err() == nil && err != drain.ErrHeld) {
		claimOf(r).handled.Failed.Add(1)
		c.reportFailure(site, r, err)
	}
	return timedOut, err
}

// limit calls a handler for r under ProcessTimeout.
func (c *Consumer) limit(ctx context.Context, site *hostcall.Site, r *Record, f func(context.Context) error) (timedOut bool, err error) {
	if c.cfg.ProcessTimeout == 0 {
		return false, site.Do(func() error { return f(ctx) })
	}

	limited, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	fired := make(chan struct{})
	timer := time.AfterFunc(c.cfg.ProcessTimeout, func() {
		defer close(fired)
		cancel(ErrProcessTimeout)
		if c.letters != nil { // a partition that moves would lose its count of attempts
			return
		}

		c.mu.Lock()
		c.stepAwayLocked()
		c.mu.Unlock()
		c.log.Warn("consumer leaves its group because a handler exceeded ProcessTimeout",
			zap.Stringer("partition", claimOf(r).name()),
			zap.Int64("offset", int64(r.Offset)))
	})

	defer func() {
		if timer.Stop() {
			return
		}

		<-fired // or it could send the next call away
		switch {
		case c.letters == nil:
			timedOut = true
			err = ErrProcessTimeout
		case err != drain.ErrHeld:
			timedOut = true
			err = fmt.Errorf("%w of %v", ErrProcessTimeout, c.cfg.ProcessTimeout)
		}
	}()

	return false, site.Do(func() error { return f(limited) })
}

// A Driver lets another package's loop handle records as a consumer's Run does.
type Driver struct {
	c    *Consumer
	site *hostcall.Site
}

// Drive declares that the caller polls c in a loop, as Run does, until it calls Stop on the result.
func (c *Consumer) Drive() Driver {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.drivers++
	return Driver{c, hostcall.NewSite(c.log, "transform")}
}

// Handle calls f under the consumer's ProcessTimeout. An error, a panic or a timeout
// becomes a *RecordError.
func (d Driver) Handle(ctx context.Context, r *Record, f func(context.Context) error) error {
	if _, err := d.c.process(ctx, d.site, r, f); err != nil {
		return recordFailed(r, err)
	}
	return nil
}

// Graceful returns a context for commits, which ends two seconds after ctx.
func (d Driver) Graceful(ctx context.Context) (context.Context, context.CancelFunc) {
	return d.c.withGrace(ctx, math.MaxInt64/4)
}

// Stop declares that the loop has ended, which starts the consumer's IdleTimeout.
func (d Driver) Stop() {
	d.c.mu.Lock()
	d.c.mu.drivers--
	d.c.mu.Unlock()
	select {
	case d.c.poller.turn <- struct{}{}:
		d.c.endTurn(d.c.cfg.idleTimeout())
	default: // another call is in progress
	}
}
