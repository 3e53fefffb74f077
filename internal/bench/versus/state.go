package main

import (
	"context"
	"errors"
	"fmt"
	"time"
)

// A Proposer replicates a state machine that does nothing.
type Proposer interface {
	// OpenMachine returns a function that proposes a command on the leader, and returns once
	// it has been applied there.
	OpenMachine(ctx context.Context) (propose func(context.Context, []byte) error, err error)
}

// A KeyValueStore has keys with revisions.
type KeyValueStore interface {
	OpenKeys(ctx context.Context) (Keys, error)
}

// Keys writes through the leader. Both methods return the key's new revision.
type Keys interface {
	Put(ctx context.Context, key string, value []byte) (uint64, error)
	// Swap fails unless the key has the given revision.
	Swap(ctx context.Context, key string, value []byte, revision uint64) (uint64, error)
}

// keysPerWriter is how many keys each writer of the modes put and cas visits in turn.
const keysPerWriter = 64

// propose measures blocking proposals.
func (r *run) propose(ctx context.Context) error {
	proposer, err := as[Proposer](r.subject)
	if err != nil {
		return err
	}
	propose, err := proposer.OpenMachine(ctx)
	if err != nil {
		return err
	}
	return r.blocking(ctx, "Propose", func(_, _ int, value []byte) error { return propose(ctx, value) })
}

// put measures blocking puts of distinct keys.
func (r *run) put(ctx context.Context) error { return r.writeKeys(ctx, false) }

// cas measures blocking compare-and-set of distinct keys. Each key is first created by a put.
func (r *run) cas(ctx context.Context) error { return r.writeKeys(ctx, true) }

func (r *run) writeKeys(ctx context.Context, swap bool) error {
	store, err := as[KeyValueStore](r.subject)
	if err != nil {
		return err
	}
	keys, err := store.OpenKeys(ctx)
	if err != nil {
		return err
	}
	api, revisions := "Put", make([][keysPerWriter]uint64, r.Inflight)
	if swap {
		api = "Swap"
	}
	return r.blocking(ctx, api, func(writer, i int, value []byte) (err error) {
		key, revision := fmt.Sprintf("key-%d-%d", writer, i%keysPerWriter), &revisions[writer][i%keysPerWriter]
		if swap && *revision != 0 {
			*revision, err = keys.Swap(ctx, key, value, *revision)
		} else {
			*revision, err = keys.Put(ctx, key, value)
		}
		return err
	})
}

// blocking measures r.Inflight writers that each wait for their last call.
func (r *run) blocking(ctx context.Context, api string, write func(writer, i int, value []byte) error) error {
	l := newLoad(r.Cell, unlimited)
	l.api = api
	for writer := range r.Inflight {
		l.workers.Go(func() {
			for i := 0; l.next(ctx); i++ {
				start := time.Now()
				l.finish(start, 1, write(writer, i, l.value(writer+i)))
			}
		})
	}
	err := r.observe(ctx, l, &l.acked, &l.latency)
	return errors.Join(err, l.err())
}
