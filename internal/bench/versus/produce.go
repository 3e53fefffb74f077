package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

// produce measures writes to the leaders.
func (r *run) produce(ctx context.Context) error {
	if err := r.touch(ctx); err != nil {
		return err
	}
	if r.Arrivals > 0 {
		return r.blocking(ctx, "Produce", func(caller, _ int, value []byte) error { return r.subject.Produce(ctx, caller%r.Partitions, value) })
	}
	c := withPeerBatch(r.Cell)
	l := newLoad(c, unlimited)
	if err := l.startClosedLoop(ctx, r.subject, c, loadShares(c.Partitions, c.Inflight)); err != nil {
		return err
	}
	return r.observe(ctx, l, &l.acked, &l.latency)
}

// withPeerBatch returns the writes that c's subject is to make. A peer makes fewer and
// larger ones, so that it has as many records in flight as Stele, whose producer batches.
func withPeerBatch(c result.Cell) result.Cell {
	if c.PeerBatch > 0 && c.Subject != "stele" {
		c.Batch = c.PeerBatch
		c.Inflight = c.Inflight / c.PeerBatch
	}
	return c
}

// keyed measures closed-loop writes with random keys through one node.
func (r *run) keyed(ctx context.Context) error {
	producer, err := as[KeyedProducer](r.subject)
	if err != nil {
		return err
	}
	if err := r.touch(ctx); err != nil {
		return err
	}
	l := newLoad(r.Cell, unlimited)
	l.startKeyed(ctx, producer, r.Inflight)
	return r.observe(ctx, l, &l.acked, &l.latency)
}

// live is produce with a consumer. It counts the records that the consumer receives.
func (r *run) live(ctx context.Context) error {
	l := newLoad(r.Cell, unlimited)
	var received atomic.Int64
	return r.withTailer(ctx, func([]byte) { received.Add(1) }, func(ctx context.Context) error {
		if err := l.startClosedLoop(ctx, r.subject, r.Cell, loadShares(r.Partitions, r.Inflight)); err != nil {
			return err
		}
		err := r.observe(ctx, l, &received, &l.latency)
		r.Extra["lag_records"] = float64(l.acked.Load() - received.Load())
		return err
	})
}

// latency measures the time from producer to consumer at a fixed rate.
func (r *run) latency(ctx context.Context) error {
	producer, err := as[AsyncProducer](r.subject)
	if err != nil {
		return err
	}
	var received atomic.Int64
	var latency atomic.Pointer[histogram]
	deliver := func(value []byte) {
		if h := latency.Load(); h != nil {
			h.add(time.Since(dueTime(value)))
		}
		received.Add(1)
	}
	return r.withTailer(ctx, deliver, func(ctx context.Context) error {
		l := newLoad(r.Cell, unlimited)
		l.startOpenLoop(ctx, producer, r.Cell)
		if err := r.observe(ctx, l, &received, &latency); err != nil {
			return err
		}
		if err := poll(ctx, time.Millisecond, func() bool { return received.Load() >= l.acked.Load() }); err != nil {
			return fmt.Errorf("received %d of %d records: %w", received.Load(), l.acked.Load(), err)
		}
		r.setLatency(latency.Load()) // now includes the records that were still under way
		return l.err()
	})
}

// withTailer calls f while a consumer reads all partitions. It first sends the
// consumer one record per partition, to wait until it has started.
func (r *run) withTailer(ctx context.Context, deliver func([]byte), f func(context.Context) error) error {
	tailer, err := as[Tailer](r.subject)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	var seen atomic.Int64
	var consumer sync.WaitGroup
	defer consumer.Wait()
	defer cancel(nil)
	consumer.Go(func() {
		err := tailer.Tail(ctx, func(value []byte) {
			if seen.Add(1) > int64(r.Partitions) {
				deliver(value)
			}
		})
		cancel(fmt.Errorf("consumer: %w", err))
	})
	if err := r.touch(ctx); err != nil {
		return err
	}
	if err := poll(ctx, time.Millisecond, func() bool { return seen.Load() >= int64(r.Partitions) }); err != nil {
		return err
	}
	return f(ctx)
}

// observe waits out the warm-up, measures the growth of records for the cell's
// duration, and stops the load. It installs a histogram in latency after the warm-up.
func (r *run) observe(ctx context.Context, l *load, records *atomic.Int64, latency *atomic.Pointer[histogram]) error {
	defer l.stop()
	if err := sleep(ctx, r.Warmup); err != nil {
		return err
	}
	resetPeakRSS()
	latency.Store(new(histogram))
	meter := startMeter(r.dir)
	before := records.Load()
	if err := sleep(ctx, r.Duration); err != nil {
		return err
	}
	// Extend the window if it is too short to contain a record.
	if err := poll(ctx, time.Millisecond, func() bool { return records.Load() > before }); err != nil {
		return errors.Join(fmt.Errorf("no record completed: %w", err), l.err())
	}
	completed := records.Load() - before
	r.setUsage(meter(), completed)
	r.setLatency(latency.Load())
	r.API = l.api
	r.Errors = l.failed.Load()
	if first := l.firstErr.Load(); first != nil {
		r.FirstErr = (*first).Error()
	}
	return nil
}
