package group

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// A poller is the state of Poll and Run. The holder of turn owns the fields below revoke.
type poller struct {
	turn   chan struct{}
	revoke flag // a claim is revoking or was lost

	claim  *claim     // of the last step; may be nil
	failed fetch.Step // not yet reported, if Err is set
	size   int        // of the last result of Poll
	warned bool       // of settings that Poll ignores
}

// takeTurn begins a call of Poll or Run, even if ctx has ended.
func (c *Consumer) takeTurn(ctx context.Context) error {
	if ctx == nil {
		return topic.ErrNoContext
	}
	select {
	case c.poller.turn <- struct{}{}:
		c.comeBack()
		return nil
	default:
		return cmp.Or(interrupted(ctx, c.open), errBusy)
	}
}

// endTurn ends a call. The next one is due within patience, if that is positive.
func (c *Consumer) endTurn(patience time.Duration) {
	c.expectCall(patience)
	<-c.poller.turn
}

// Poll implements stele.Consumer.Poll.
func (c *Consumer) Poll(ctx context.Context) ([]Record, error) {
	if err := c.takeTurn(ctx); err != nil {
		return nil, wrap(err, "poll", c.cfg.Group)
	}
	patience := c.cfg.idleTimeout()
	defer func() { c.endTurn(patience) }()
	c.warnOfRunSettings()

	c.mu.Lock()
	for _, k := range c.mu.claims {
		if c.cfg.AutoCommit {
			c.markLocked(k, k.delivered)
		} else {
			k.reportUncommittedLocked()
		}
	}
	c.mu.Unlock()

	var r Record
	if err := c.next(ctx, &r); err != nil {
		if c.endsBatch(err) {
			patience = c.cfg.ProcessTimeout
		}
		return nil, wrap(err, "poll", c.cfg.Group)
	}

	records := append(make([]Record, 0, c.poller.size), r)
	for size := r.Size(); len(records) < c.cfg.MaxPollRecords && size < fetch.TurnBytes && c.tryNext(&r); size += r.Size() {
		records = append(records, r)
	}

	c.poller.size = len(records)
	patience = c.cfg.ProcessTimeout
	c.service.records.Add(uint64(len(records)))
	c.beginBatch()
	return records, nil
}

// warnOfRunSettings logs, once, that Poll ignores settings which the consumer has.
func (c *Consumer) warnOfRunSettings() {
	if !c.poller.warned && (c.cfg.retries() || c.cfg.Concurrency > 1) {
		c.poller.warned = true
		c.log.Warn("DeadLetter, MaxAttempts, the retry delays and Concurrency apply only to Consumer.Run, and not to Poll or Transform")
	}
}

// next waits for a record. The application has none in progress, so this is where
// partitions are handed over.
func (c *Consumer) next(ctx context.Context, r *Record) error {
	for {
		if ok, err := c.take(ctx, r); ok || err != nil {
			return err
		}
		select {
		case <-c.fetcher.Ready():
		case <-c.poller.revoke:
			if err := c.revoke(ctx); err != nil {
				return err
			}
		case <-ctx.Done():
		case <-c.open.Done():
		}
	}
}

// take delivers a record or an error if it can do so without waiting.
func (c *Consumer) take(ctx context.Context, r *Record) (bool, error) {
	for {
		if err := interrupted(ctx, c.open); err != nil {
			return false, err
		}
		c.mu.Lock()
		c.checkLeaseLocked()
		c.mu.Unlock()
		if ok := c.tryNext(r); ok || c.poller.failed.Err == nil {
			return ok, nil
		}
		if err := c.streamFailed(); err != nil {
			return false, err
		}
	}
}

// tryNext delivers a record if one is buffered and no revocation or error comes first.
func (c *Consumer) tryNext(r *Record) bool {
	p := &c.poller
	for len(p.revoke) == 0 && p.failed.Err == nil {
		step, ok := c.fetcher.Next(&r.Record)
		if !ok {
			break
		}

		c.mu.Lock()
		k := c.claimOfLocked(step.Stream)
		switch {
		case k == nil:
		case step.IsRecord:
			if k.last < 0 {
				k.origin.begin(step.At)
			}
			k.origin.limit = step.Older
			deliveryOf(r).Previous = k.last
			k.delivered = step.At
			k.last = step.At.Offset - 1
			deliveryOf(r).Stamp = step.Stamp
		case step.Err != nil:
			p.failed = step
		default:
			k.origin.limit = step.Older
			idle := !k.processed.Before(k.delivered)
			k.delivered = step.At
			if idle {
				c.markLocked(k, k.delivered) // a hole needs no processing
			}
		}
		c.mu.Unlock()

		switch {
		case k == nil:
		case step.IsRecord:
			r.Topic = k.topic.Name
			r.Partition = k.index
			r.Offset = step.At.Offset - 1
			deliveryOf(r).Claim = k
			deliveryOf(r).After = step.At
			k.identify(r)
			return true
		case step.Skipped > 0:
			c.service.skipped.Add(uint64(step.Skipped))
			c.log.Warn("consumer skipped removed records", zap.Stringer("partition", k.name()), zap.Int64("records", step.Skipped))
		}
	}
	return false
}

// claimOfLocked returns the claim that s is fetching for, or nil if s was stopped.
func (c *Consumer) claimOfLocked(s *fetch.Stream) *claim {
	p := &c.poller
	if p.claim == nil || p.claim.stream != s {
		if p.claim = c.mu.claims[s.Partition()]; p.claim != nil && p.claim.stream != s {
			p.claim = nil
		}
	}
	return p.claim
}

// streamFailed consumes the pending error of a stream.
func (c *Consumer) streamFailed() error {
	step := c.poller.failed
	c.poller.failed = fetch.Step{}
	err := fmt.Errorf("%v: %w", step.Stream.Name(), step.Err)
	if errors.Is(err, topic.ErrLost) {
		c.log.Warn("consumer skipped a lost partition", zap.Stringer("partition", step.Stream.Name()))
		return nil
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	k := c.claimOfLocked(step.Stream)
	if k == nil {
		return nil
	}

	if _, outOfRange := errors.AsType[*topic.OutOfRangeError](err); outOfRange {
		err = fmt.Errorf("%w; %s", err, k.subject(k.delivered.Offset).Fill(outOfRangeAdvice))
	}

	switch {
	case c.skips(err):
		k.stopFetching() // until checkTopics finds the topic again
		return nil
	case errors.Is(err, topic.ErrTopicDeleted):
		c.fail(err)
	case c.mu.inRun && c.cfg.persists() && isRemoval(err):
		c.stallLocked(k, err)
		return nil
	default:
		if isRemoval(err) { // the caller may drop the error and try again for ever
			k.blocked.report(k, problem.PartitionBlocked, k.delivered.Offset, err)
		}
		k.stopFetching()
		c.updateStreamLocked(k)
	}
	return err
}

// revoke tells the application of lost partitions, and hands over those that must move.
func (c *Consumer) revoke(ctx context.Context) error {
	return cmp.Or(c.reportLost(ctx), c.handOver(ctx))
}

func (c *Consumer) reportLost(ctx context.Context) error {
	c.mu.Lock()
	lost := slices.SortedFunc(maps.Keys(c.mu.lost), comparePartitions)
	c.mu.Unlock()
	if len(lost) > 0 {
		c.log.Warn("consumer lost partitions after a timeout or a seek", zap.Int("partitions", len(lost)))
	}

	// The entries stay until the callback has returned, so that a Commit in it reports the loss.
	err := c.onRevoke(ctx, slices.Clone(lost), true)
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, name := range lost {
		delete(c.mu.lost, name)
	}
	return err
}

func (c *Consumer) handOver(ctx context.Context) error {
	c.mu.Lock()
	claims := c.claimsLocked(func(k *claim) bool { return k.revoking && k.owned() && !k.busy })
	c.mu.Unlock()

	// A short Poll timeout must not make the callback's commit fail.
	ctx, cancel := c.withGrace(ctx, c.cfg.RevokeTimeout)
	defer cancel()
	err := c.onRevoke(ctx, namesOf(claims), false)

	c.mu.Lock()
	defer c.mu.Unlock()
	for _, k := range claims {
		c.releaseLocked(k)
	}
	return err
}

func (c *Consumer) onRevoke(ctx context.Context, partitions []topic.TopicPartition, lost bool) error {
	if c.cfg.OnRevoke == nil || len(partitions) == 0 {
		return nil
	}
	err := hostcall.NewSite(c.log, "OnRevoke").Do(func() error { c.cfg.OnRevoke(ctx, partitions, lost); return nil })
	if err != nil {
		return raftlog.Unknown(err)
	}
	return nil
}
