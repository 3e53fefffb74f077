package main

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/bench/versus/result"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/service"
)

// A PairWriter writes a value to two topics, as a service does that stores an event and a job.
type PairWriter interface {
	// OpenPair prepares two topics with that many partitions each. If handlers is not nil, it
	// starts a work queue on the first and a consumer group on the second.
	OpenPair(ctx context.Context, partitions int, handlers *pairHandlers) (pair, error)
}

// pairHandlers receive the values of a pair's topics, concurrently.
type pairHandlers struct{ job, event func(value []byte) }

type pair struct {
	// write returns when a quorum has synced both records.
	write     func(caller int, value []byte) error
	api, note string
}

func (r *run) openPair(ctx context.Context, handlers *pairHandlers) (pair, error) {
	writer, err := as[PairWriter](r.subject)
	if err != nil {
		return pair{}, err
	}
	p, err := writer.OpenPair(ctx, r.Partitions/2, handlers)
	r.Note += result.ModeNote + p.note
	return p, err
}

// transact measures blocking writes to two topics.
func (r *run) transact(ctx context.Context) error {
	p, err := r.openPair(ctx, nil)
	if err != nil {
		return err
	}
	return r.blocking(ctx, p.api, func(caller, _ int, value []byte) error { return p.write(caller, value) })
}

// transactAndWork is transact with a queue and a group. It counts the jobs that start, and their
// time since the call.
func (r *run) transactAndWork(ctx context.Context) error {
	var jobs, events atomic.Int64
	var latency atomic.Pointer[histogram]
	p, err := r.openPair(ctx, &pairHandlers{
		job: func(value []byte) {
			if h := latency.Load(); h != nil {
				h.add(time.Since(dueTime(value)))
			}
			jobs.Add(1)
		},
		event: func([]byte) { events.Add(1) },
	})
	if err != nil {
		return err
	}

	write := func(caller, _ int, value []byte) error {
		value = slices.Clone(value)
		binary.LittleEndian.PutUint64(value, uint64(time.Since(processStart)))
		return p.write(caller, value)
	}

	await := func(n int64) error {
		if err := poll(ctx, time.Millisecond, func() bool { return min(jobs.Load(), events.Load()) >= n }); err != nil {
			return fmt.Errorf("received %d jobs and %d events of %d: %w", jobs.Load(), events.Load(), n, err)
		}
		return nil
	}

	// The first write shows that the handlers have started.
	if err := write(0, 0, make([]byte, r.ValueSize)); err != nil {
		return err
	}
	if err := await(1); err != nil {
		return err
	}

	l := r.startBlocking(ctx, p.api, write)
	if err := r.observe(ctx, l, &jobs, &latency); err != nil {
		return err
	}

	r.Extra["lag_records"] = float64(1 + l.acked.Load() - jobs.Load())
	if err := await(1 + l.acked.Load()); err != nil {
		return err
	}
	r.setLatency(latency.Load()) // now includes the jobs that were still under way
	return l.err()
}

// pairWorkers is the number of handlers of Stele's queue on each node.
const pairWorkers = 16

func (s *steleSubject) OpenPair(ctx context.Context, partitions int, handlers *pairHandlers) (pair, error) {
	for _, name := range []string{"jobs", "events"} {
		if _, err := s.nodes[0].CreateTopic(ctx, name, stele.TopicConfig{
			Partitions: uint32(partitions),
			Replicas:   uint32(len(s.nodes)),
		}); err != nil {
			return pair{}, err
		}
	}

	note := "one atomic Service.Transact, with callers on all nodes"
	setup := func(context.Context, *service.Service) error { return nil }
	if handlers != nil {
		if _, err := s.nodes[0].CreateQueue(ctx, "jobs", "versus", stele.QueueConfig{}); err != nil {
			return pair{}, err
		}
		note += fmt.Sprintf("; each node has %d queue workers, a Prefetch of %d and a member of the group", pairWorkers, s.prefetch)
		work := queue.WorkConfig{Workers: pairWorkers, Prefetch: s.prefetch}
		setup = func(_ context.Context, s *service.Service) error {
			s.WorkWith("jobs", "versus", work, func(_ context.Context, m stele.QueueMessage) error {
				handlers.job(m.Value)
				return nil
			})
			s.Consume(stele.ConsumerConfig{Group: "versus", Topics: []string{"events"}}, func(_ context.Context, r stele.ConsumerRecord) error {
				handlers.event(r.Value)
				return nil
			})
			return nil
		}
	}

	for _, node := range s.nodes {
		started, err := service.Start(ctx, node, service.Config{}, setup)
		if err != nil {
			return pair{}, err
		}
		s.services = append(s.services, started)
	}

	write := func(caller int, value []byte) error {
		record := stele.Record{Key: binary.LittleEndian.AppendUint64(nil, rand.Uint64()), Value: value}
		return s.services[caller%len(s.services)].Transact(ctx, func(ctx context.Context, tx *stele.Tx) error {
			return errors.Join(tx.Produce(ctx, "jobs", record), tx.Produce(ctx, "events", record))
		})
	}
	return pair{write, "Transact", note}, nil
}

// OpenPair uses the first streams for jobs, and the next for events.
func (s *natsSubject) OpenPair(ctx context.Context, partitions int, handlers *pairHandlers) (pair, error) {
	note := "two concurrent publishes, which are not atomic"
	if handlers != nil {
		note += "; each stream has a replicated consumer, which prefetches and does not wait for its acks"
		for p := range 2 * partitions {
			policy := jetstream.AckExplicitPolicy
			handle := handlers.job
			if p >= partitions {
				policy = jetstream.AckAllPolicy
				handle = handlers.event
			}

			consumer, err := s.newConsumer(ctx, p, jetstream.ConsumerConfig{Durable: "versus", AckPolicy: policy})
			if err != nil {
				return pair{}, err
			}

			_, err = consumer.Consume(func(m jetstream.Msg) {
				handle(m.Data())
				if policy == jetstream.AckExplicitPolicy || rand.IntN(100) == 0 {
					_ = m.Ack() // fails only once the connection is closed
				}
			})
			if err != nil {
				return pair{}, err
			}
		}
	}

	write := func(_ int, value []byte) error {
		p := rand.IntN(partitions)
		job, err := s.ProduceAsync(ctx, p, value)
		if err != nil {
			return err
		}
		return errors.Join(s.Produce(ctx, partitions+p, value), job.Wait(ctx))
	}
	return pair{write, "Publish", note}, nil
}
