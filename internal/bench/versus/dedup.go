package main

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/stelelog/stele"
)

// A Deduplicator writes keyless records through one node, with or without a message ID.
type Deduplicator interface {
	SetWindow(ctx context.Context, window time.Duration) error
	// ProduceID makes a plain write if id is empty. A duplicate is an error.
	ProduceID(ctx context.Context, id string, value []byte) error
}

// dedupRounds is how often the dedup mode alternates between plain and deduplicated writes,
// so that a slow period of the machine affects both alike.
const dedupRounds = 4

// dedup measures blocking writes with distinct message IDs, and the same writes without.
// The window is the warm-up, so IDs expire as fast as they are added.
func (r *run) dedup(ctx context.Context) error {
	d, err := as[Deduplicator](r.subject)
	if err != nil {
		return err
	}
	if err := d.SetWindow(ctx, max(r.Warmup, time.Second)); err != nil {
		return err
	}
	if err := r.touch(ctx); err != nil {
		return err
	}

	var plain, once phase
	if err := new(phase).run(ctx, r, d, true, r.Warmup); err != nil {
		return err
	}
	for range dedupRounds {
		if err := plain.run(ctx, r, d, false, r.Duration/dedupRounds); err != nil {
			return err
		}
		if err := once.run(ctx, r, d, true, r.Duration/dedupRounds); err != nil {
			return err
		}
	}

	r.setUsage(plain.usage, plain.records)
	r.Extra["plain_ops_per_s"] = r.OpsPerS
	r.Extra["plain_cpu_s_per_mop"] = r.CPUSPerMop
	r.setUsage(once.usage, once.records)
	r.setLatency(&once.latency)
	r.API = "ProduceOnce"
	r.Extra["share"] = r.OpsPerS / r.Extra["plain_ops_per_s"]
	return nil
}

// A phase sums up the rounds of one kind of write.
type phase struct {
	usage
	records int64
	latency histogram
}

func (p *phase) run(ctx context.Context, r *run, d Deduplicator, withIDs bool, duration time.Duration) error {
	l := newLoad(r.Cell, unlimited)
	l.latency.Store(&p.latency)
	meter := startMeter(r.dir)
	for range r.Inflight {
		prefix := rand.Text() // with its number, an ID is about as long as a UUID
		l.workers.Go(func() {
			for i := 0; i == 0 || l.next(ctx); i++ {
				id := ""
				if withIDs {
					id = prefix + strconv.Itoa(1e9+i)
				}
				start := time.Now()
				l.finish(start, 1, d.ProduceID(ctx, id, l.value(i)))
			}
		})
	}
	err := sleep(ctx, duration)
	l.stop()
	p.add(meter(), l)
	return errors.Join(err, l.err())
}

// add counts a round.
func (p *phase) add(u usage, l *load) {
	p.seconds += u.seconds
	p.cpu += u.cpu
	p.busy += u.busy
	p.steal += u.steal
	p.written += u.written
	p.device += u.device
	p.records += l.acked.Load()
}

func (s *steleSubject) SetWindow(ctx context.Context, window time.Duration) error {
	_, err := s.nodes[s.gateway].SetDeduplicationWindow(ctx, steleTopic, window)
	return err
}

func (s *steleSubject) ProduceID(ctx context.Context, id string, value []byte) error {
	if id == "" {
		_, err := s.producers[s.gateway].Produce(ctx, steleTopic, stele.Record{Value: value})
		return err
	}
	_, duplicate, err := s.producers[s.gateway].ProduceOnce(ctx, steleTopic, id, stele.Record{Value: value})
	if duplicate {
		return fmt.Errorf("the new ID %s is a duplicate", id)
	}
	return err
}
