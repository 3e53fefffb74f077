package bank

import (
	"context"
	"errors"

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

// Work handles jobs, one at a time. It returns the error of [stele.Queue.Run].
func (b *Bank) Work(ctx context.Context, committed Hook) error {
	return b.queue.Run(ctx, func(ctx context.Context, job stele.QueueMessage) error {
		h := newHandling(Jobs, job.Partition, job.Record)
		if b.flaw == PlainHandlers {
			_, err := b.store.Transact(ctx, h.count)
			return h.finish(err, committed)
		}

		worker := b.store.Worker(func(ctx context.Context, tx *kv.Tx, _ stele.QueueMessage) error { return h.count(ctx, tx) })
		return h.finish(worker(ctx, job), committed)
	})
}

// Consume handles events and timers as a member of the group, until ctx ends or the consumer fails.
func (b *Bank) Consume(ctx context.Context, committed Hook) error {
	consumer, err := b.node.NewConsumer(ctx, stele.ConsumerConfig{
		Group:          name,
		Topics:         []string{Events, Timers},
		Concurrency:    2,
		MaxRetryDelay:  takeover,
		SessionTimeout: takeover,
		RevokeTimeout:  takeover,
	})
	if err != nil {
		return err
	}

	err = consumer.Run(ctx, func(ctx context.Context, r stele.ConsumerRecord) error {
		h := newHandling(r.Topic, r.Partition, r.Record)
		if b.flaw == PlainHandlers {
			_, err := b.store.Transact(ctx, h.count)
			return h.finish(err, committed)
		}

		handler := b.store.Consumer(func(ctx context.Context, tx *kv.Tx, _ stele.ConsumerRecord) error { return h.count(ctx, tx) })
		return h.finish(handler(ctx, r), committed)
	})
	return errors.Join(err, consumer.Close(ctx))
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

func (h *handling) finish(err error, committed Hook) error {
	if err != nil {
		return err
	}
	return committed(h.Delivery)
}
