package main

import (
	"context"
	"errors"
	"sync/atomic"
	"time"
)

// grow measures puts of new keys in no order. It is meant for runs of minutes, which include the
// subject's snapshots and compactions.
func (r *run) grow(ctx context.Context) error {
	keys, err := r.openKeys(ctx)
	if err != nil {
		return err
	}

	pool := newValuePool(r.ValueSize)
	var added atomic.Int64
	l := r.startBlocking(ctx, "Put", func(int, int, []byte) error {
		i := int(added.Add(1))
		_, err := keys.Put(ctx, scattered(i), pool.value(i))
		return err
	})

	seconds := newTimeline(time.Now().Add(r.Warmup), r.Duration)
	l.timeline.Store(seconds)
	err = r.observe(ctx, l, &l.acked, &l.latency)
	r.Extra["worst_second_p50_ms"] = seconds.worstMedian() / 1e3
	return errors.Join(err, l.err())
}

// A timeline keeps the latencies of a period apart by the second in which each call was due. It is safe
// for concurrent use.
type timeline struct {
	start   time.Time
	seconds []histogram
}

func newTimeline(start time.Time, period time.Duration) *timeline {
	return &timeline{
		start:   start,
		seconds: make([]histogram, (period+time.Second-1)/time.Second),
	}
}

// add ignores a call that was due outside the period.
func (t *timeline) add(due time.Time, latency time.Duration) {
	if i := int(due.Sub(t.start) / time.Second); !due.Before(t.start) && i < len(t.seconds) {
		t.seconds[i].add(latency)
	}
}

// worstMedian returns the highest median of any second, in microseconds.
func (t *timeline) worstMedian() (worst float64) {
	for i := range t.seconds {
		worst = max(worst, t.seconds[i].quantile(.5))
	}
	return worst
}
