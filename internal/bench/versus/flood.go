package main

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/stelelog/stele"
)

// floodRounds is how often the flood mode alternates. A round includes draining its backlog, so
// it must not be short.
const floodRounds = 2

// flood measures ProduceAsync without a limit on records in flight, and with r.Inflight.
func (r *run) flood(ctx context.Context) error {
	s, err := as[*steleSubject](r.subject)
	if err != nil {
		return err
	}
	var throttled, unthrottled phase
	if err := r.floodRound(ctx, s, new(phase), r.Inflight, r.Warmup); err != nil {
		return err
	}
	resetPeakRSS()
	for range floodRounds {
		if err := r.floodRound(ctx, s, &throttled, r.Inflight, r.Duration/floodRounds); err != nil {
			return err
		}
		if err := r.floodRound(ctx, s, &unthrottled, 1<<30, r.Duration/floodRounds); err != nil {
			return err
		}
	}
	r.setUsage(throttled.usage, throttled.records)
	r.Extra["throttled_ops_per_s"] = r.OpsPerS
	r.setUsage(unthrottled.usage, unthrottled.records)
	r.API = "ProduceAsync"
	r.Extra["share"] = r.OpsPerS / r.Extra["throttled_ops_per_s"]
	return nil
}

func (r *run) floodRound(ctx context.Context, s *steleSubject, p *phase, inflight int, duration time.Duration) error {
	l := newLoad(r.Cell, unlimited)
	window := make(chan struct{}, inflight)
	producer := s.producers[s.leader(0)]
	var pending sync.WaitGroup
	done := func(_ stele.Position, err error) {
		l.finish(time.Time{}, 1, err)
		<-window
		pending.Done()
	}
	meter := startMeter(r.dir)
	l.workers.Go(func() {
		defer pending.Wait()
		for i := 0; i == 0 || l.next(ctx); i++ {
			window <- struct{}{}
			pending.Add(1)
			producer.ProduceToAsync(ctx, steleTopic, uint32(i%r.Partitions), stele.Record{Value: l.value(i)}, done)
		}
	})
	err := sleep(ctx, duration)
	l.stop()
	p.add(meter(), l)
	return errors.Join(err, l.err())
}
