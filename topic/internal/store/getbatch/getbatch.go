// Package getbatch merges concurrent reads of single keys into one request. A request to another node
// costs far more CPU time than reading a key does.
//
// A batch holds the calls that are ready to run at the same moment, and never waits for an earlier batch. No
// call joins a batch that has been sent, so reads stay linearizable. If a batch fails for any reason, each
// of its calls reads its own key, so that no call gets the error of another.
package getbatch

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
)

const (
	// maxUnbatchedGets is the number of concurrent calls up to which each sends its own request.
	maxUnbatchedGets = 4
	// maxBatchKeys bounds the keys of one request.
	maxBatchKeys = 64
	// batchTimeout bounds the time that a call can lose because of another call's key.
	batchTimeout = 250 * time.Millisecond
	// batchPause is how long calls are not batched after a failed batch or a slow read. Otherwise large values
	// or a slow link would make every call read its key twice.
	batchPause = 10 * time.Second
)

// A Batcher reads the keys of one store, whose items have the type T. It is safe for concurrent use.
type Batcher[T any] struct {
	readOne  func(ctx context.Context, key string) (T, error)
	readMany func(ctx context.Context, keys []string) ([]T, error)
	yield    func() // lets other calls join a batch

	calls atomic.Int64 // in progress

	mu          sync.Mutex
	open        *batch[T] // not sent yet, or nil
	pausedUntil time.Time
}

type batch[T any] struct {
	keys  []string
	done  chan struct{}
	items []T // one per key, or nil if the batch was not read; set before done is closed
}

// New returns a Batcher. readMany returns one item per key, in order. Any other result counts as a failure.
func New[T any](
	readOne func(ctx context.Context, key string) (T, error),
	readMany func(ctx context.Context, keys []string) ([]T, error),
) *Batcher[T] {
	return &Batcher[T]{
		readOne:  readOne,
		readMany: readMany,
		yield:    runtime.Gosched,
	}
}

// Get returns a key's item. Its errors are those of readOne.
func (g *Batcher[T]) Get(ctx context.Context, key string) (T, error) {
	calls := g.calls.Add(1)
	defer g.calls.Add(-1)
	if calls <= maxUnbatchedGets {
		return g.readAlone(ctx, key)
	}

	b, index := g.join(ctx, key)
	if b == nil {
		return g.readAlone(ctx, key)
	}
	if index == 0 {
		g.send(ctx, b)
	}

	select {
	case <-b.done:
		if b.items != nil {
			return b.items[index], nil
		}
	case <-ctx.Done(): // readOne reports that
	}
	return g.readAlone(ctx, key)
}

// readAlone reads one key in a request of its own.
func (g *Batcher[T]) readAlone(ctx context.Context, key string) (T, error) {
	began := clock.System().Now()
	item, err := g.readOne(ctx, key)

	// A batch would be just as slow, and time out.
	if clock.System().Now().Sub(began) >= batchTimeout {
		g.pause()
	}
	return item, err
}

func (g *Batcher[T]) pause() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.pausedUntil = clock.System().Now().Add(batchPause)
}

// join adds a key to the open batch, and returns its index there. It returns nil if the call is not to be batched.
func (g *Batcher[T]) join(ctx context.Context, key string) (*batch[T], int) {
	now := clock.System().Now()
	if deadline, ok := ctx.Deadline(); ok && deadline.Sub(now) < 2*batchTimeout {
		return nil, 0 // a failed batch must leave the call half of its time
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	if now.Before(g.pausedUntil) {
		return nil, 0
	}

	if g.open == nil || len(g.open.keys) == maxBatchKeys {
		g.open = &batch[T]{done: make(chan struct{})}
	}
	g.open.keys = append(g.open.keys, key)
	return g.open, len(g.open.keys) - 1
}

// send reads the keys of a batch. ctx is the context of the batch's first call.
func (g *Batcher[T]) send(ctx context.Context, b *batch[T]) {
	defer close(b.done)

	g.yield()
	g.mu.Lock()
	if g.open == b {
		g.open = nil
	}
	g.mu.Unlock()

	if len(b.keys) == 1 {
		return // the replica caches only the reads of single keys
	}

	// The timeout is not a deadline, because a read with a short deadline is soon sent to other replicas too.
	attempt, cancel := context.WithCancel(ctx)
	defer cancel()
	defer clock.System().AfterFunc(batchTimeout, cancel).Stop()

	items, err := g.readMany(attempt, b.keys)

	switch {
	case err == nil && len(items) == len(b.keys):
		b.items = items
	case ctx.Err() == nil: // a caller that has left says nothing about the next batch
		g.pause()
	}
}
