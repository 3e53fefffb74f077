package main

import (
	"bytes"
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

// Keys calls the leader. Put and Swap return the key's new revision.
type Keys interface {
	// Get is linearizable, except with -stale.
	Get(ctx context.Context, key string) ([]byte, error)
	Put(ctx context.Context, key string, value []byte) (uint64, error)
	// Swap fails unless the key has the given revision.
	Swap(ctx context.Context, key string, value []byte, revision uint64) (uint64, error)
	// PutAll writes up to 250 pairs in the subject's fastest way.
	PutAll(ctx context.Context, pairs []keyValue) error
}

// A keyValue is a key with its value, and the place for its new revision.
type keyValue struct {
	key      string
	value    []byte
	revision *uint64
}

// keysPerWriter is how many keys each writer of the modes put and cas visits in turn, unless
// the cell says otherwise.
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
	if r.Keys > 0 {
		return r.overwriteFilled(ctx, swap)
	}

	keys, err := r.openKeys(ctx)
	if err != nil {
		return err
	}
	const each = keysPerWriter
	api := "Put"
	var revisions []uint64
	if swap {
		api = "Swap"
		revisions = make([]uint64, r.Inflight*each)
	}
	return r.blocking(ctx, api, func(writer, i int, value []byte) (err error) {
		key := fmt.Sprintf("key-%d-%d", writer, i%each)
		if !swap {
			_, err = keys.Put(ctx, key, value)
		} else if revision := &revisions[writer*each+i%each]; *revision != 0 {
			*revision, err = keys.Swap(ctx, key, value, *revision)
		} else {
			*revision, err = keys.Put(ctx, key, value)
		}
		return err
	})
}

// get measures reads of keys that do not change.
func (r *run) get(ctx context.Context) error {
	if r.Keys > 0 {
		return r.readFilled(ctx)
	}

	keys, err := r.openKeys(ctx)
	if err != nil {
		return err
	}
	names := make([]string, keysPerWriter)
	values := randomValues(r.ValueSize, keysPerWriter)
	for i := range names {
		names[i] = fmt.Sprint("read-", i)
		if _, err := keys.Put(ctx, names[i], values[i]); err != nil {
			return err
		}
	}
	if _, err := keys.Get(ctx, names[0]); err != nil {
		return err
	}
	return r.blocking(ctx, "Get", func(caller, i int, _ []byte) error {
		k := (caller + i) % len(names)
		value, err := keys.Get(ctx, names[k])
		if err == nil && !bytes.Equal(value, values[k]) {
			err = fmt.Errorf("%s has the wrong value", names[k])
		}
		return err
	})
}

func (r *run) openKeys(ctx context.Context) (Keys, error) {
	store, err := as[KeyValueStore](r.subject)
	if err != nil {
		return nil, err
	}
	return store.OpenKeys(ctx)
}

// arrivalModes lists the modes that accept -arrivals.
var arrivalModes = []string{"produce", "propose", "put", "get", "grow", "transact", "transact-work"}

// arrivalCallers is the number of callers among which independent arrivals rotate.
const arrivalCallers = 48

// callers returns the number of callers of blocking.
func (r *run) callers() int {
	if r.Arrivals > 0 {
		return max(arrivalCallers, r.Partitions)
	}
	return r.Inflight
}

// blocking measures r.Inflight callers that each wait for their last call, or independent arrivals.
func (r *run) blocking(ctx context.Context, api string, call func(caller, i int, value []byte) error) error {
	l := r.startBlocking(ctx, api, call)
	err := r.observe(ctx, l, &l.acked, &l.latency)
	return errors.Join(err, l.err())
}

func (r *run) startBlocking(ctx context.Context, api string, call func(caller, i int, value []byte) error) *load {
	l := newLoad(r.Cell, unlimited)
	l.api = api
	if r.Arrivals > 0 {
		callers := r.callers()
		l.startArrivals(ctx, r.Arrivals, func(i int) error { return call(i%callers, i/callers, l.value(i)) })
	}
	for caller := 0; caller < r.Inflight && r.Arrivals == 0; caller++ {
		l.workers.Go(func() {
			for i := 0; l.next(ctx); i++ {
				start := time.Now()
				l.finish(start, 1, call(caller, i, l.value(caller+i)))
			}
		})
	}
	return l
}
