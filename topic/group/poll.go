package group

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/fetch"
	"github.com/stelelog/stele/topic/internal/tap"
)

// maxPollBytes is the total record size at which Poll stops adding records.
const maxPollBytes = 1 << 20

// A Record is a record delivered to a Consumer. The caller may keep it.
type Record struct {
	topic.Record
	Topic     string
	Partition uint32
	Offset    storage.Offset

	claim    *claim
	after    tap.Position
	previous storage.Offset // of the record delivered before it, or -1
}

// A poller is the state of Poll and Run. The holder of turn owns the fields below revoke.
type poller struct {
	turn   chan struct{}
	revoke flag // a claim is revoking or was lost

	walker fetch.Walker
	claim  *claim // of the walker's chunk; nil if there is none
	size   int    // of the last result of Poll
}

func (c *Consumer) takeTurn(ctx context.Context) error {
	if err := interrupted(ctx, c.open); err != nil {
		return err
	}
	select {
	case c.poller.turn <- struct{}{}:
		return nil
	default:
		return cmp.Or(interrupted(ctx, c.open), errBusy)
	}
}

// Poll waits for records and returns at least one. Each partition's records are in
// order. Calling Poll declares that the application has finished with earlier records:
// their partitions may move, and the next owner repeats what was not committed.
//
// Poll rides out failures of other nodes. After ctx ends or a *topic.OutOfRangeError,
// the consumer remains usable. topic.ErrTopicDeleted and topic.ErrClosed are permanent.
func (c *Consumer) Poll(ctx context.Context) ([]Record, error) {
	if err := c.takeTurn(ctx); err != nil {
		return nil, wrap(err, "poll", c.cfg.Group)
	}
	defer func() { <-c.poller.turn }()
	if c.cfg.AutoCommit {
		c.mu.Lock()
		for _, k := range c.mu.claims {
			c.markLocked(k, k.delivered)
		}
		c.mu.Unlock()
	}
	var r Record
	if err := c.next(ctx, &r); err != nil {
		return nil, wrap(err, "poll", c.cfg.Group)
	}
	records := append(make([]Record, 0, c.poller.size), r)
	for size := r.Size(); len(records) < c.cfg.MaxPollRecords && size < maxPollBytes && c.tryNext(&r); size += r.Size() {
		records = append(records, r)
	}
	c.poller.size = len(records)
	c.service.records.Add(uint64(len(records)))
	return records, nil
}

// Run calls handler for one record at a time, and commits in the background the
// records for which it returned nil. The handler's context ends with ctx, or when the
// partition is lost; in the latter case its result is ignored.
//
// Run always returns an error: one of Poll, or one that wraps the handler's error or
// describes its panic. It first commits the processed records, for up to two seconds if
// ctx has ended. A failed record is delivered again, to the next Run or the next owner.
// The consumer stays in the group until Close.
func (c *Consumer) Run(ctx context.Context, handler func(context.Context, Record) error) error {
	if handler == nil {
		return invalid("handler", "nil", "a function")
	}
	if err := c.takeTurn(ctx); err != nil {
		return wrap(err, "run", c.cfg.Group)
	}
	defer func() { <-c.poller.turn }()
	c.setInRun(true)
	defer c.setInRun(false)
	site := hostcall.NewSite(c.log, "handler")
	var r Record
	err := c.next(ctx, &r)
	for err == nil {
		err = c.runPartition(ctx, &r, func(ctx context.Context) error {
			return site.Do(func() error { return handler(ctx, r) })
		})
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

// runPartition handles *r and its successors, until *r belongs to another claim.
func (c *Consumer) runPartition(ctx context.Context, r *Record, handle func(context.Context) error) error {
	k := r.claim
	owned, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(k.life, cancel)()
	for r.claim == k {
		if err := c.handle(owned, r, handle); err != nil {
			return raftlog.Unknown(fmt.Errorf("%v at offset %d: %w", k.name(), r.Offset, err))
		}
		if err := c.next(ctx, r); err != nil {
			return err
		}
	}
	return nil
}

// handle marks r as processed, or arranges for it to be delivered again.
func (c *Consumer) handle(ctx context.Context, r *Record, handle func(context.Context) error) (err error) {
	k, done := r.claim, false
	defer func() { // also if the handler calls runtime.Goexit
		c.mu.Lock()
		defer c.mu.Unlock()
		switch {
		case !k.owned():
			err = nil
		case done:
			c.markLocked(k, r.after)
		default:
			k.delivered.Offset = r.Offset
			k.stopFetching()
			c.updateStreamLocked(k)
			c.releaseIfIdleLocked(k)
		}
	}()
	c.service.records.Add(1)
	err = handle(ctx)
	done = err == nil
	return err
}

// next waits for a record. The application has none in progress, so this is where
// partitions are handed over.
func (c *Consumer) next(ctx context.Context, r *Record) (err error) {
	p := &c.poller
	for err == nil {
		if err = interrupted(ctx, c.open); err != nil {
			break
		}
		c.mu.Lock()
		c.checkLeaseLocked()
		c.mu.Unlock()
		if c.tryNext(r) {
			break
		}
		if p.walker.Err != nil {
			err = c.streamFailed()
			continue
		}
		chunks := c.fetcher.Chunks()
		if p.claim != nil {
			chunks = nil // tryNext stopped for a revocation
		}
		select {
		case chunk := <-chunks:
			c.beginChunk(chunk)
		case <-p.revoke:
			err = cmp.Or(c.reportLost(ctx), c.handOver(ctx))
		case <-ctx.Done():
		case <-c.open.Done():
		}
	}
	return err
}

// tryNext delivers a record if one is buffered and no revocation or error comes first.
func (c *Consumer) tryNext(r *Record) bool {
	p := &c.poller
	for len(p.revoke) == 0 {
		k := p.claim
		if k == nil {
			select {
			case chunk := <-c.fetcher.Chunks():
				c.beginChunk(chunk)
				continue
			default:
				return false
			}
		}
		after, ok := p.walker.Record(&r.Record)
		c.mu.Lock()
		current := k.stream == p.walker.Stream
		if current && ok {
			r.previous, k.delivered, k.last = k.last, after, after.Offset-1
		} else if current && p.walker.Err == nil {
			idle := !k.processed.Before(k.delivered)
			if k.delivered = p.walker.Next; idle {
				c.markLocked(k, k.delivered) // a hole needs no processing
			}
		}
		c.mu.Unlock()
		switch {
		case current && ok:
			r.Topic, r.Partition, r.Offset, r.claim, r.after = k.topic.Name, k.index, after.Offset-1, k, after
			return true
		case current && p.walker.Err != nil:
			return false
		case current && p.walker.Skipped > 0:
			c.service.skipped.Add(uint64(p.walker.Skipped))
			c.log.Warn("consumer skipped removed records", zap.Stringer("partition", k.name()), zap.Int64("records", p.walker.Skipped))
		}
		p.endChunk()
	}
	return false
}

func (c *Consumer) beginChunk(chunk fetch.Chunk) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if k := c.mu.claims[chunk.Stream.Partition()]; k != nil && k.stream == chunk.Stream {
		c.poller.claim = k
		c.poller.walker.Reset(chunk)
	}
}

func (p *poller) endChunk() {
	p.claim = nil
	p.walker.Reset(fetch.Chunk{})
}

// streamFailed consumes the error of the current chunk.
func (c *Consumer) streamFailed() error {
	k := c.poller.claim
	err := fmt.Errorf("%v: %w", k.name(), c.poller.walker.Err)
	c.poller.endChunk()
	switch {
	case errors.Is(err, topic.ErrLost):
		c.log.Warn("consumer skipped a lost partition", zap.Stringer("partition", k.name()))
		return nil
	case errors.Is(err, topic.ErrTopicDeleted):
		c.fail(err)
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	k.stopFetching()
	c.updateStreamLocked(k)
	return err
}

func (c *Consumer) reportLost(ctx context.Context) error {
	c.mu.Lock()
	lost := slices.SortedFunc(maps.Keys(c.mu.lost), comparePartitions)
	c.mu.Unlock()
	if len(lost) > 0 {
		c.log.Warn("consumer lost partitions after SessionTimeout or RevokeTimeout", zap.Int("partitions", len(lost)))
	}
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
	claims := c.claimsLocked(func(k *claim) bool { return k.revoking && k.owned() })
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
