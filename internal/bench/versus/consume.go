package main

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"
)

// fill writes about LoadBytes and returns the number of records in each partition.
func (r *run) fill(ctx context.Context) (perPartition int64, err error) {
	cell := r.Cell
	cell.Inflight = 512
	cell.Batch = 1
	cell.Sync = false
	perPartition = max(1, r.LoadBytes/int64(r.ValueSize)/int64(r.Partitions))
	window := max(1, min(4096, 8*mib/r.ValueSize)/r.Partitions)

	start := time.Now()
	distinct := 256
	if r.Mode == "mirror" { // Stele compresses the copy, so no value may repeat within a batch
		distinct = max(distinct, 2*mib/r.ValueSize)
	}
	values := randomValues(r.ValueSize, distinct)
	var writers errgroup.Group
	for p := range r.Partitions {
		writers.Go(func() error {
			l := &load{values: values}
			l.remaining.Store(perPartition)
			if err := l.startClosedLoop(ctx, r.subject, cell, []loadShare{{[]int{p}, window}}); err != nil {
				return err
			}
			l.workers.Wait()
			if err := l.err(); err != nil {
				return err
			}
			return ctx.Err()
		})
	}
	if err := writers.Wait(); err != nil {
		return 0, fmt.Errorf("write the backlog: %w", err)
	}

	r.Extra["load_s"] = time.Since(start).Seconds()
	r.Extra["loaded"] = float64(perPartition) * float64(r.Partitions)
	return perPartition, nil
}

// readAll reads n records from each partition, concurrently.
func (r *run) readAll(ctx context.Context, consumer Consumer, n int64) (usage, error) {
	meter := startMeter(r.dir)
	var readers errgroup.Group
	for p := range r.Partitions {
		readers.Go(func() error {
			records, bytes, err := consumer.Consume(ctx, p, n)
			if err == nil && (records != n || bytes != n*int64(r.ValueSize)) {
				err = fmt.Errorf("partition %d: read %d of %d records, with %d bytes", p, records, n, bytes)
			}
			return err
		})
	}
	err := readers.Wait()
	return meter(), err
}

// consume measures one read of a backlog that was just written.
func (r *run) consume(ctx context.Context) error {
	consumer, err := as[Consumer](r.subject)
	if err != nil {
		return err
	}
	n, err := r.fill(ctx)
	if err != nil {
		return err
	}
	resetPeakRSS()
	used, err := r.readAll(ctx, consumer, n)
	r.API = "Consume"
	r.setUsage(used, n*int64(r.Partitions))
	return err
}

// coldRead reads a backlog twice during writes at a fixed rate: after evicting the
// subject's files from the page cache, and again with a warm cache. The result has
// the rate of the first read and the latency of the writes during it.
func (r *run) coldRead(ctx context.Context) error {
	consumer, err := as[Consumer](r.subject)
	if err != nil {
		return err
	}
	producer, err := as[AsyncProducer](r.subject)
	if err != nil {
		return err
	}
	n, err := r.fill(ctx)
	if err != nil {
		return err
	}
	records := n * int64(r.Partitions)
	var baseline, cold, warm histogram
	if err := forEachFile(r.dir, evict); err != nil {
		return fmt.Errorf("evict from the page cache: %w", err)
	}
	l := newLoad(r.Cell, unlimited)
	l.latency.Store(&baseline)
	l.startOpenLoop(ctx, producer, r.Cell)
	defer l.stop()
	if err := sleep(ctx, r.Warmup); err != nil {
		return err
	}

	resetPeakRSS()
	l.latency.Store(&cold)
	used, err := r.readAll(ctx, consumer, n)
	if err != nil {
		return err
	}
	l.latency.Store(&warm)
	r.API = "Consume"
	r.setUsage(used, records)
	r.setLatency(&cold)
	r.Extra["disk_read_mib"] = used.read / mib

	if used, err = r.readAll(ctx, consumer, n); err != nil {
		return err
	}
	r.Extra["warm_ops_per_s"] = float64(records) / used.seconds
	r.Extra["warm_disk_read_mib"] = used.read / mib
	r.Extra["warm_p99_us"] = warm.quantile(.99)
	r.Extra["baseline_p99_us"] = baseline.quantile(.99)
	return l.err()
}
