package bank

import (
	"context"
	"errors"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

// A Delivery is a job or record whose changes are committed.
type Delivery struct {
	Topic, ID string
	Repeated  bool // an earlier delivery has committed them, so this one did not call its function
}

// A Hook runs between a handler's commit and its acknowledgement. If it fails, so does the handler.
type Hook func(Delivery) error

// step is that of the handlers of jobs and events.
const step = "count"

// Work handles jobs, one at a time. It returns the error of [stele.Queue.Run].
func (b *Bank) Work(ctx context.Context, committed Hook) error {
	return b.queue.Run(ctx, func(ctx context.Context, job stele.QueueMessage) error {
		h := newHandling(Jobs, job.Partition, job.Record)
		if b.flaw == PlainHandlers {
			_, err := b.store.Transact(ctx, h.addUp)
			return h.finish(err, committed)
		}

		// Half of the jobs rely on the commit alone.
		if job.Offset%2 == 0 {
			if done, err := b.store.Handled(ctx, job, step); done || err != nil {
				return h.finish(err, committed)
			}
		}
		return h.finish(b.store.Once(ctx, job, step, h.addUp), committed)
	})
}

// Consume handles events and timers as a member of their groups, until ctx ends or a consumer fails.
func (b *Bank) Consume(ctx context.Context, committed Hook) error {
	both, ctx := errgroup.WithContext(ctx)
	for topic, consume := range map[string]func(context.Context, *stele.Consumer, Hook) error{Events: b.pollEvents, Timers: b.runTimers} {
		cfg := stele.ConsumerConfig{Group: topic, Topics: []string{topic}, SessionTimeout: takeover, RevokeTimeout: takeover}
		if topic == Timers {
			cfg.Concurrency = 2
			cfg.MaxRetryDelay = takeover
		}

		both.Go(func() error {
			consumer, err := b.node.NewConsumer(ctx, cfg)
			if err != nil {
				return err
			}
			return errors.Join(consume(ctx, consumer, committed), consumer.Close(ctx))
		})
	}
	return both.Wait()
}

func (b *Bank) runTimers(ctx context.Context, consumer *stele.Consumer, committed Hook) error {
	return consumer.Run(ctx, func(ctx context.Context, r stele.ConsumerRecord) error {
		h := newHandling(r.Topic, r.Partition, r.Record)
		if b.flaw == PlainHandlers {
			_, err := b.store.Transact(ctx, h.count)
			return h.finish(err, committed)
		}

		handler := b.store.Consumer(func(ctx context.Context, tx *kv.Tx, _ stele.ConsumerRecord) error { return h.count(ctx, tx) })
		return h.finish(handler(ctx, r), committed)
	})
}

func (b *Bank) pollEvents(ctx context.Context, consumer *stele.Consumer, committed Hook) error {
	for {
		records, err := consumer.Poll(ctx)
		for err == nil && len(records) > 0 {
			records, err = b.handleEvents(ctx, records, committed)
		}

		if err == nil {
			err = consumer.Commit(ctx)
		}
		if err != nil && !errors.Is(err, stele.ErrRevoked) {
			return err
		}
	}
}

// handleEvents commits a batch. It returns the records from the first whose hook fails, which are to be handled again.
func (b *Bank) handleEvents(ctx context.Context, records []stele.ConsumerRecord, committed Hook) (again []stele.ConsumerRecord, err error) {
	handlings := map[stele.Position]*handling{}
	of := func(r stele.ConsumerRecord) *handling {
		return handlings[stele.Position{Partition: r.Partition, Offset: r.Offset}]
	}
	for _, r := range records {
		handlings[stele.Position{Partition: r.Partition, Offset: r.Offset}] = newHandling(r.Topic, r.Partition, r.Record)
	}

	if b.flaw != PlainHandlers {
		err = b.store.OnceEach(ctx, records, step, func(ctx context.Context, tx *kv.Tx, r stele.ConsumerRecord) error { return of(r).addUp(ctx, tx) })
	}
	for i := 0; i < len(records) && err == nil; i++ {
		if b.flaw == PlainHandlers {
			_, err = b.store.Transact(ctx, of(records[i]).addUp)
		}
		if err == nil && committed(of(records[i]).Delivery) != nil {
			return records[i:], nil
		}
	}
	return nil, err
}

// A handling is one call of a handler.
type handling struct {
	Delivery
	partition uint32
}

func newHandling(topic string, partition uint32, r stele.Record) *handling {
	return &handling{Delivery{Topic: topic, ID: string(r.Value), Repeated: true}, partition}
}

// count is not idempotent, so the books show each commit of it.
func (h *handling) count(ctx context.Context, tx *kv.Tx) error {
	h.Repeated = false
	return add(ctx, tx, term{handledKey(h.Topic, h.ID), 1}, term{totalKey(h.Topic, h.partition), 1})
}

// addUp is like count, but reads nothing.
func (h *handling) addUp(_ context.Context, tx *kv.Tx) error {
	h.Repeated = false
	return tx.Add(kv.Add(handledKey(h.Topic, h.ID), 1), kv.Add(totalKey(h.Topic, h.partition), 1))
}

func (h *handling) finish(err error, committed Hook) error {
	if err != nil {
		return err
	}
	return committed(h.Delivery)
}
