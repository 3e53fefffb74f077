package kv

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/deliver/ident"
	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
)

// defaultHandledTTL is the default of Config.HandledTTL.
const defaultHandledTTL = 30 * 24 * time.Hour

// Worker returns a handler for a queue whose jobs change only the store. Unless the job has been handled, the handler
// calls [Store.Once] with the empty step and f, and fails if f does. A conflict repeats f, so a handler that calls another
// service must use Once itself. Unlike with Once, each read of f is linearizable.
//
// A job can have only one Worker in a store, and a second one returns an error.
//
// The handler needs cluster version 12. Below version 13, it marks each job with a key that expires after
// Config.HandledTTL.
func (s *Store) Worker(f func(ctx context.Context, tx *Tx, job stele.QueueMessage) error) func(context.Context, stele.QueueMessage) error {
	return handlerOf(s, f)
}

// Consumer is like [Store.Worker] for the records of a consumer group. Each group has marks of its own, even one that
// reads the dead letters of another. A group that is moved back passes over the records that it has handled.
func (s *Store) Consumer(f func(ctx context.Context, tx *Tx, r stele.ConsumerRecord) error) func(context.Context, stele.ConsumerRecord) error {
	return handlerOf(s, f)
}

func handlerOf[J Job](s *Store, f func(context.Context, *Tx, J) error) func(context.Context, J) error {
	self := rand.Uint64()
	return func(ctx context.Context, job J) error {
		if f == nil {
			return invalid.Field("f", "nil", "a function")
		}
		d, err := deliveryOf(job)
		if err != nil {
			return err
		}

		return s.alone(d, "", self, func() error {
			return s.handleOnce(ctx, job, func(ctx context.Context, tx *Tx) error { return f(ctx, tx, job) })
		})
	}
}

// handleOnce does the empty step of a job, with the marks of the cluster's version.
func (s *Store) handleOnce(ctx context.Context, job Job, f func(context.Context, *Tx) error) error {
	const call = "the handler of Store.Worker or Store.Consumer"

	// An older member would show the key in listings, and redrive a job without its first offset.
	if err := s.requireFor(ctx, call, job.Internals(), since.StoreRecords); err != nil {
		return err
	}

	// The store refuses an expiring key if the version has risen, which this node may not know yet.
	if s.meta.ClusterVersion() < since.LastingMarks {
		if err := s.handleWithKey(ctx, job.Internals(), f); err != errMalformed {
			return err
		}
	}

	t, err := s.taskOf(ctx, call, job, "")
	if err != nil {
		return err
	}
	if done, err := s.isDone(ctx, t); done || err != nil {
		return err
	}
	t.run = f
	t.reads = linearizableReads
	return s.commitOne(ctx, t)
}

// handleWithKey is handleOnce below cluster version 13.
func (s *Store) handleWithKey(ctx context.Context, d ident.Delivery, f func(context.Context, *Tx) error) error {
	key := expiringKey(d)
	_, err := s.transact(ctx, linearizableReads, func(ctx context.Context, tx *Tx) error {
		if done, err := s.hasKey(ctx, key); done || err != nil {
			return err
		}

		counts, err := s.runTask(ctx, tx, task{watch: d.Watch, run: f})
		if counts {
			tx.Add(Put(key, nil).If(0).WithTTL(s.handledTTL)) // only one of two attempts commits
		}
		return err
	})

	if conflict, ok := errors.AsType[*ConflictError](err); ok && conflict.Key == key {
		return nil
	}

	// As in commitOne, the job may fail only because an attempt that overlaps has done it.
	if err != nil && err != errMalformed && !errors.Is(err, raftlog.ErrRetry) {
		if done, _ := s.hasKey(ctx, key); done {
			return nil
		}
	}
	return err
}

// hasKey lists the key, because a replica that knows of version 13 would take a Get for that of an old worker.
func (s *Store) hasKey(ctx context.Context, key string) (bool, error) {
	r, err := s.query(ctx, kvstate.Request{Type: kvstate.RequestListKeys, First: key, End: key + "\x00", Limit: 1}, false)
	return len(r.Items) > 0, err
}
