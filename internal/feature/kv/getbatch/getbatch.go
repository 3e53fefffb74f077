// Package getbatch merges concurrent reads of single keys into one request. A request to another node
// costs far more CPU time than reading a key does, and so does opening the tables of a large store.
//
// A batch holds the calls that are ready to run at the same moment, and never waits for an earlier batch. No
// call joins a batch that has been sent, so reads stay linearizable. If a batch fails for any reason, each
// of its calls reads its own key, so that no call gets the error of another.
//
// Each batch is read on a goroutine of its own, because a read of the local disk cannot be interrupted. The goroutine
// ends with that read, and no call waits for it longer than batchTimeout.
package getbatch

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxUnbatchedGets is the number of concurrent calls up to which each sends its own request.
	maxUnbatchedGets = 4
	// minLocalGets is the number of concurrent calls above which they are batched although the store is on this node.
	// With fewer, handing a batch to its goroutine costs more than it saves.
	minLocalGets = 128
	// maxBatchKeys bounds the keys of one request.
	maxBatchKeys = 64
	// batchTimeout bounds the time that a call can lose because of another call's key.
	batchTimeout = 250 * time.Millisecond
	// pauseRatio is how many times as long as a failed batch took the calls are not batched afterwards. Otherwise large
	// values, a slow disk or a slow link would make every call read its key twice.
	pauseRatio = 40
	// batchPause is the longest pause, which follows a batch that has timed out or a read that was as slow.
	batchPause = pauseRatio * batchTimeout
	// maxExcused is how many failed batches in a row can go without a pause. Each needs pauseRatio earlier successes.
	// A busy machine now and then makes a few batches look as if they waited for a slow disk.
	maxExcused = 4
	// longestExcused is the longest such batch. Forty quick successes do not make up for a longer wait.
	longestExcused = batchTimeout / 5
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
	successes   int // of batches, less those that have excused a failure
}

type batch[T any] struct {
	keys  []string
	items atomic.Pointer[[]T] // one per key, or nil if the batch was not read

	// ctx ends when the batch has been read, has failed or has timed out, or when its first call has left.
	ctx context.Context
	end context.CancelFunc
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
	return g.get(ctx, key, maxUnbatchedGets)
}

// GetLocal is like Get for a store that is on this node.
func (g *Batcher[T]) GetLocal(ctx context.Context, key string) (T, error) {
	return g.get(ctx, key, minLocalGets)
}

// get reads the key alone while at most unbatched calls are in progress.
func (g *Batcher[T]) get(ctx context.Context, key string, unbatched int64) (T, error) {
	calls := g.calls.Add(1)
	defer g.calls.Add(-1)
	if calls <= unbatched {
		return g.readAlone(ctx, key)
	}

	b, index := g.join(ctx, key)
	if b == nil {
		return g.readAlone(ctx, key)
	}
	if index == 0 {
		go g.send(b)
	}

	select {
	case <-b.ctx.Done():
		if items := b.items.Load(); items != nil {
			return (*items)[index], nil
		}
	case <-ctx.Done(): // readOne reports that
	}
	return g.readAlone(ctx, key)
}

// readAlone reads one key in a request of its own.
func (g *Batcher[T]) readAlone(ctx context.Context, key string) (T, error) {
	began := time.Now()
	item, err := g.readOne(ctx, key)

	// A batch would be just as slow, and time out.
	if time.Since(began) >= batchTimeout {
		g.pause(batchPause)
	}
	return item, err
}

// pause stops batching for at least d.
func (g *Batcher[T]) pause(d time.Duration) {
	until := time.Now().Add(d)

	g.mu.Lock()
	defer g.mu.Unlock()
	if until.After(g.pausedUntil) {
		g.pausedUntil = until
	}
}

// join adds a key to the open batch, and returns its index there. It returns nil if the call is not to be batched.
func (g *Batcher[T]) join(ctx context.Context, key string) (*batch[T], int) {
	now := time.Now()
	if deadline, ok := ctx.Deadline(); ok && deadline.Sub(now) < 2*batchTimeout {
		return nil, 0 // a failed batch must leave the call half of its time
	}

	g.mu.Lock()
	defer g.mu.Unlock()
	if now.Before(g.pausedUntil) {
		return nil, 0
	}

	if g.open == nil || len(g.open.keys) == maxBatchKeys {
		g.open = new(batch[T])
		g.open.ctx, g.open.end = context.WithCancel(ctx)
	}
	g.open.keys = append(g.open.keys, key)
	return g.open, len(g.open.keys) - 1
}

// send reads the keys of a batch.
func (g *Batcher[T]) send(b *batch[T]) {
	defer b.end()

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
	began := time.Now()
	timeout := time.AfterFunc(batchTimeout, func() {
		g.pause(batchPause)
		b.end()
	})
	defer timeout.Stop()

	items, err := g.readMany(b.ctx, b.keys)

	switch {
	case err == nil && len(items) == len(b.keys):
		b.items.Store(&items)
		g.noteSuccess()
	case b.ctx.Err() != nil: // a caller that has left says nothing about the next batch
	case time.Since(began) > longestExcused || !g.excuseFailure():
		g.pause(pauseRatio * time.Since(began))
	}
}

func (g *Batcher[T]) noteSuccess() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.successes = min(g.successes+1, maxExcused*pauseRatio)
}

// excuseFailure reports whether enough batches have succeeded to make up for one that has failed.
func (g *Batcher[T]) excuseFailure() bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.successes < pauseRatio {
		return false
	}

	g.successes -= pauseRatio
	return true
}
