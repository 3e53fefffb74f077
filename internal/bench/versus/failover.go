package main

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/bench/versus/result"
)

// A probe starts a write to partition 0 at a fixed interval. It does not wait for
// earlier writes, so a lost request does not lengthen the outage that it observes.
type probe struct {
	stop   func() // waits for the writes
	failed atomic.Int64

	mu   sync.Mutex
	acks []ack // in order of arrival
}

type ack struct{ sent, received time.Time }

const (
	probeInterval = 2 * time.Millisecond
	probeTimeout  = time.Second
	recoveredAcks = 20 // acknowledged writes that show a recovery
)

func (r *run) startProbe(ctx context.Context) *probe {
	ctx, cancel := context.WithCancel(ctx)
	var (
		writes     sync.WaitGroup
		refreshing sync.Mutex
		value      = randomValues(r.ValueSize, 1)[0]
		p          = &probe{stop: func() { cancel(); writes.Wait() }}
	)

	write := func() {
		sent := time.Now()
		err := within(ctx, probeTimeout, func(ctx context.Context) error { return r.subject.Produce(ctx, 0, value) })
		if err == nil {
			p.mu.Lock()
			defer p.mu.Unlock()
			p.acks = append(p.acks, ack{sent, time.Now()})
			return
		}

		p.failed.Add(1)
		if refresher, ok := r.subject.(Refresher); ok && refreshing.TryLock() {
			defer refreshing.Unlock()
			_ = refresher.Refresh(ctx, 0) // fails only when the probe stops
		}
	}

	writes.Go(func() {
		for ctx.Err() == nil {
			writes.Go(write)
			time.Sleep(probeInterval)
		}
	})
	return p
}

// awaitRecovery waits for recoveredAcks writes that start after the call.
func (p *probe) awaitRecovery(ctx context.Context) error {
	since := time.Now()
	return poll(ctx, 10*time.Millisecond, func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		n := 0
		for _, a := range p.acks {
			if a.sent.After(since) {
				n++
			}
		}
		return n >= recoveredAcks
	})
}

// longestGap returns the longest interval without an acknowledgement that starts at
// or after from, and the time at which it ended.
func longestGap(acks []ack, from time.Time) (gap time.Duration, end time.Time) {
	for _, a := range acks {
		if d := a.received.Sub(from); d > 0 {
			from = a.received
			if d > gap {
				gap = d
				end = a.received
			}
		}
	}
	return gap, end
}

// failover measures the outage after the leader of partition 0 crashes under load.
func (r *run) failover(ctx context.Context) error {
	return r.stopLeader(ctx, LeaderStopper.KillLeader, false)
}

// idleFailover is failover after a warm-up without any writes.
func (r *run) idleFailover(ctx context.Context) error {
	return r.stopLeader(ctx, LeaderStopper.KillLeader, true)
}

// handover measures the outage while the leader of partition 0 shuts down gracefully.
func (r *run) handover(ctx context.Context) error {
	return r.stopLeader(ctx, LeaderStopper.CloseLeader, false)
}

func (r *run) stopLeader(ctx context.Context, stop func(LeaderStopper, context.Context, int) (string, error), idle bool) error {
	stopper, err := as[LeaderStopper](r.subject)
	if err != nil {
		return err
	}
	if err := r.touch(ctx); err != nil {
		return err
	}

	var p *probe
	if !idle {
		p = r.startProbe(ctx)
		defer p.stop()
	}
	if err := sleep(ctx, r.Warmup); err != nil {
		return err
	}

	start := time.Now()
	meter := startMeter(r.dir)
	how, err := stop(stopper, ctx, 0)
	if err != nil {
		return err
	}
	r.Note += result.ModeNote + how
	r.Extra["stop_ms"] = milliseconds(time.Since(start))

	if idle {
		p = r.startProbe(ctx)
		defer p.stop()
	}
	if err := p.awaitRecovery(ctx); err != nil {
		return fmt.Errorf("no recovery after %d failed writes: %w", p.failed.Load(), err)
	}
	r.Extra["errors_seen"] = float64(p.failed.Load())
	p.stop()

	r.setUsage(meter(), 0)
	gap, end := longestGap(p.acks, start)
	r.Extra["gap_ms"] = milliseconds(gap)
	r.Extra["failover_ms"] = milliseconds(end.Sub(start))
	r.Extra["try_ms"] = milliseconds(probeInterval)
	return nil
}

func milliseconds(d time.Duration) float64 { return d.Seconds() * 1e3 }
