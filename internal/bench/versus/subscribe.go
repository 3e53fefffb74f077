package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

// group measures ordered consumption with a commit after each batch.
func (r *run) group(ctx context.Context) error {
	return r.subscribe(ctx, r.Partitions, func(s Subscriber, name string) (Subscription, error) {
		return s.NewGroup(ctx, name, r.Batch)
	})
}

// queue measures receiving and acknowledging by Inflight workers.
func (r *run) queue(ctx context.Context) error {
	return r.subscribe(ctx, r.Inflight, func(s Subscriber, name string) (Subscription, error) {
		return s.NewQueue(ctx, name, r.Inflight, r.Batch, r.Sync)
	})
}

// subscribe writes a backlog and drains it repeatedly, each time with a new
// subscription. Creating and deleting subscriptions is not measured.
func (r *run) subscribe(ctx context.Context, workers int, create func(Subscriber, string) (Subscription, error)) error {
	subscriber, err := as[Subscriber](r.subject)
	if err != nil {
		return err
	}
	if _, err := r.fill(ctx); err != nil {
		return err
	}

	passes := 0
	note := ""
	drainFor := func(d time.Duration) (total usage, records int64, err error) {
		for total.seconds < d.Seconds() {
			passes++
			s, err := create(subscriber, fmt.Sprint("pass", passes))
			if err != nil {
				return total, records, err
			}
			note = s.Note()

			limit := d - time.Duration(total.seconds*float64(time.Second))
			if r.Client && r.Mode == "group" {
				limit = time.Hour // a partial pass would charge a subject for all that it has prefetched
			}
			used, n, err := r.drain(ctx, s, workers, limit)
			if err == nil {
				err = s.Delete(ctx)
			}
			if err != nil {
				return total, records, err
			}

			total = total.plus(1, used)
			records += n
		}
		return total, records, nil
	}

	if _, _, err := drainFor(r.Warmup); err != nil {
		return err
	}

	resetPeakRSS()
	used, records, err := drainFor(r.Duration)
	r.setUsage(used, records)
	r.Note += result.ModeNote + note
	r.Extra["passes"] = float64(passes)
	return err
}

// drain runs workers until they have acknowledged the backlog, or until the first
// acknowledgement after limit. It checks its count against the subject's.
func (r *run) drain(ctx context.Context, s Subscription, workers int, limit time.Duration) (usage, int64, error) {
	backlog, err := s.Pending(ctx)
	if err != nil {
		return usage{}, 0, err
	}

	work, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var (
		acked    atomic.Int64
		group    sync.WaitGroup
		once     sync.Once
		used     usage
		records  int64
		deadline = time.Now().Add(limit)
		meter    = startMeter(r.dir)
	)
	count := func(n int) {
		if total := acked.Add(int64(n)); total >= backlog || time.Now().After(deadline) {
			once.Do(func() {
				used = meter()
				records = total
			})
			stop(nil)
		}
	}

	for worker := range workers {
		group.Go(func() { stop(s.Work(work, worker, count)) })
	}
	group.Wait()
	if records == 0 {
		return used, 0, fmt.Errorf("acknowledged %d of %d records: %w", acked.Load(), backlog, context.Cause(work))
	}

	pending, err := s.Pending(ctx)
	if err == nil && records > backlog-pending {
		err = fmt.Errorf("counted %d acknowledgements, but %d of %d records are pending", records, pending, backlog)
	}
	return used, records, err
}
