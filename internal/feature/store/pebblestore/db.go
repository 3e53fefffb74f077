// Package pebblestore keeps the state of a [stores.Store] in Pebble.
//
// A store embeds a [DB], which has all its methods but Apply, Query and Run. Apply calls
// [Update] or [DB.Write], and the others call [View]. Keys that begin with a zero byte are local:
// snapshots leave them out, and Restore deletes them. A store may keep derived data under [LocalKey].
//
// The stores of a node share one Pebble database; see [Memory]. If that fails, they all stop and
// are opened again. It has no write-ahead log, because each store's topic is one. A crash
// loses the memtables, which hold the latest batches together with their positions.
package pebblestore

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"github.com/stelelog/stele/internal/disk/pebbledb"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/notify"
)

var (
	positionKey = []byte("\x00position")
	firstKey    = []byte{1} // lowest key that is not reserved

	errClosed = errors.New("store: the database is closed")
)

// A DB is the local copy of a store. Its methods follow the rules of stores.Store.
type DB struct {
	engine  *engine
	prefix  []byte // of its keys in engine
	memory  *Memory
	closing <-chan struct{} // of the node
	done    chan struct{}
	running sync.WaitGroup

	// One goroutine runs all updates, because a new one would grow its stack for each.
	updates chan func()
	updated chan struct{}
	batch   *Batch  // since the last Commit, or nil
	sorter  *sorter // the latest writes, which batch still lacks; or nil

	nextBatchBytes int // see batchCapacity

	gaps       gaps
	generation *generation
	filters    filterShare
	deletions  atomic.Uint64 // of single keys, in the current reclaimInterval
	hasRanges  atomic.Bool   // a range was deleted in that interval
	diskFull   func() bool
}

// Open opens or creates the local copy of a store.
func Open(env stores.Env, memory *Memory) (*DB, error) {
	e, prefix, err := memory.attach(env, keepOwnBytes)
	if err != nil {
		return nil, err
	}

	position, err := e.position(prefix)
	if position == nil && err == nil {
		// An interrupted Restore may have left keys. New ones survive a crash only if env.Dir does.
		err = errors.Join(e.guard.Run(func() error { return e.clear(prefix) }), pebbledb.SyncDir(env.FS, env.FS.PathDir(env.Dir)))
	}
	if err != nil {
		_ = memory.release(e, false) // err is the cause
		return nil, err
	}

	db := &DB{
		engine:  e,
		prefix:  prefix,
		memory:  memory,
		closing: env.Life.Done(),
		done:    make(chan struct{}),
		updates: make(chan func()),
		updated: make(chan struct{}, 1),

		generation: new(generation),
		diskFull:   env.DiskFull,
	}
	db.gaps.hints = make(chan gap, maxHints)
	db.filters.budget = &memory.filters

	e.reporting.Do(func() { go e.reportCongestion(env.Problems) })
	go db.reclaimAfterWaves()

	memory.stores.Add(1)
	db.running.Go(func() {
		if err := e.guard.Run(db.runUpdates); err != nil {
			env.Fail(err)
		}
	})
	return db, nil
}

// DiskBytes estimates the size of the store's tables, or returns 0 once the database has failed or
// closed. It is safe for concurrent use.
func (db *DB) DiskBytes() int64 {
	size, _ := pebbledb.Query(db.engine.guard, func() (uint64, error) { return db.engine.pebble.EstimateDiskUsage(db.prefix, db.end()) })
	return int64(size)
}

// end returns a key above all of the store's.
func (db *DB) end() []byte { return append(slices.Clone(db.prefix), 0xff, 0xff) }

// LocalKey returns the local key with a name, which must not begin with 'p', like that of the position.
func LocalKey(name []byte) []byte { return append([]byte{0}, name...) }

// Damaged returns an error that makes the node rebuild the store.
func Damaged(format string, args ...any) error {
	return fmt.Errorf("%w: %s", stores.ErrDamaged, fmt.Sprintf(format, args...))
}

func (db *DB) runUpdates() error {
	for {
		select {
		case f := <-db.updates:
			f()
			db.updated <- struct{}{}
		case <-db.done:
			db.discard()
			return nil
		}
	}
}

// update calls f on the goroutine for updates, and returns early if the database fails.
func (db *DB) update(f func() error) error {
	var err error
	select {
	case db.updates <- func() { err = f() }:
	case <-db.engine.guard.Failed():
		return db.engine.guard.Err()
	}

	select {
	case <-db.updated:
		if !notify.Closed(db.engine.guard.Failed()) {
			return err
		}
	case <-db.engine.guard.Failed():
	}
	return db.engine.guard.Err()
}

// pending returns the batch with all writes since the last Commit.
func (db *DB) pending() *Batch {
	if db.sorter != nil {
		db.sorter.close()
		db.sorter = nil
	}

	if db.batch == nil {
		db.batch = newBatch(db.engine.pebble.NewIndexedBatchWithSize(db.nextBatchBytes), db.prefix)
		db.batch.store = db
		db.batch.fills = &db.gaps
		db.batch.gaps = &db.gaps.pending
		db.batch.walked = db.gaps.hint
	}
	return db.batch
}

func (db *DB) discard() {
	db.sorter = nil
	if db.batch != nil {
		_ = db.batch.writes.Close() // fails only if it is closed
		db.batch = nil
	}
}

// Update calls f with the writes since the last Commit. It is for Store.Apply. It returns
// the first error of the batch or f, after which the store must stop.
//
// If the database fails, Update returns while f may still be running.
func Update[T any](db *DB, f func(*Batch) (T, error)) (T, error) {
	var result, none T
	err := db.update(func() (err error) {
		defer contain(&err)
		b := db.pending()
		result, err = f(b)
		return b.firstError(err)
	})
	if err != nil {
		return none, err
	}
	return result, nil
}

// contain turns a panic in the code of one store into its error, so that it does not fail the
// database of the others. That code only reads and fills a batch, which leaves Pebble intact.
func contain(err *error) {
	if p := recover(); p != nil {
		*err = fmt.Errorf("store: panic: %v", p)
	}
}

// Write is like Update for a function that reads nothing. A batch is only memory until Commit, so
// f runs on the caller's goroutine, which is cheaper. The batch may report an error only at a later call.
func (db *DB) Write(f func(Writer)) error {
	if notify.Closed(db.engine.guard.Failed()) {
		return db.engine.guard.Err()
	}

	if db.sorter == nil {
		db.sorter = newSorter(db.pending())
	}
	f(db.sorter)
	return db.batch.err
}

// CacheBytes returns how much memory the store may use for a cache of its own. That is less
// while many stores are open.
func (db *DB) CacheBytes() int {
	return int(db.memory.share(64) / max(db.memory.stores.Load(), 2))
}

// View calls f with the state as of the last Commit, which does not change while f runs. It
// returns the first error of the reader or f. It is safe for concurrent use. f must not wait.
//
// If the database fails, View returns while f may still be running.
func View[T any](db *DB, f func(*Reader) (T, error)) (T, error) {
	return pebbledb.Query(db.engine.guard, func() (result T, err error) {
		seen := db.generation.Load()
		s, known, err := db.captureWithGaps()
		if err != nil {
			return result, err
		}
		defer func() { err = errors.Join(err, s.Close()) }()
		defer contain(&err)

		r := Reader{from: s, prefix: db.prefix, counts: db.engine, store: db, gaps: known}
		r.walked = func(found gap) {
			db.gaps.hint(found)
			db.gaps.share(found, db.generation, seen)
		}
		result, err = f(&r)
		return result, r.firstError(err)
	})
}

// Lookup is like View, but each call of the reader may see a later Commit than the call before. It is cheaper,
// because View's snapshot takes the database's lock twice, and may wait for a write of the manifest.
func Lookup[T any](db *DB, f func(*Reader) (T, error)) (T, error) {
	result, err := pebbledb.Query(db.engine.guard, func() (result T, err error) {
		defer contain(&err)

		r := Reader{from: db.engine.pebble, prefix: db.prefix, counts: db.engine, store: db}
		result, err = f(&r)
		return result, r.firstError(err)
	})

	if stopped := db.stopped(); stopped != nil {
		var none T
		return none, stopped
	}
	return result, err
}

// Get returns a key's value as of the last Commit, or nil if there is none. Neither the key nor the
// value may be modified afterwards. It is safe for concurrent use.
func (db *DB) Get(key []byte) ([]byte, error) {
	value, err := db.engine.recent.get(db.generation, key, func() ([]byte, error) {
		return Lookup(db, func(r *Reader) ([]byte, error) { return r.Get(key), nil })
	})

	if stopped := db.stopped(); stopped != nil {
		return nil, stopped
	}
	return value, err
}

// stopped returns an error if the database has failed or the store is closed. A read that has just ended is then void.
func (db *DB) stopped() error {
	switch {
	case notify.Closed(db.engine.guard.Failed()):
		return db.engine.guard.Err()
	case notify.Closed(db.done): // the keys may have been deleted with the store
		return errClosed
	}
	return nil
}

// apply shows a batch to readers. It must be called by update.
func (db *DB) apply(b *Batch) error {
	return db.generation.write(func() error {
		db.gaps.show()
		err := db.engine.apply(b.writes)

		// Only now would a rewrite see the deletions.
		db.deletions.Add(b.deletions)
		if b.hasRange {
			db.hasRanges.Store(true)
		}
		return err
	})
}

// capture returns the committed state. It must be called through the guard. It fails once the store
// is closed, because the database may stay open while the store's keys are deleted.
func (db *DB) capture() (*pebble.Snapshot, error) {
	s := db.engine.pebble.NewSnapshot()
	if notify.Closed(db.done) {
		return nil, errors.Join(errClosed, s.Close())
	}
	return s, nil
}

// captureWithGaps is like capture, and also returns gaps of that state, or nil.
func (db *DB) captureWithGaps() (*pebble.Snapshot, *gapList, error) {
	for attempts := 3; ; attempts-- {
		known := db.gaps.shown.Load()
		s, err := db.capture()
		switch {
		case err != nil || db.gaps.shown.Load() == known:
			return s, known, err
		case attempts == 1:
			return s, nil, nil
		}

		// A commit came in between, so the gaps might hide keys of this state.
		if err := s.Close(); err != nil {
			return nil, nil, err
		}
	}
}

// Position returns the position that was last committed, or nil. It must not be modified.
func (db *DB) Position() ([]byte, error) {
	return db.Get(positionKey)
}

// Commit stores position with the updates since the last call, and shows them to View.
func (db *DB) Commit(position []byte) error {
	return db.update(func() error {
		b := db.pending()
		defer db.discard()

		// One batch holds both, so after a crash the position matches the keys.
		b.Set(positionKey, position)
		if b.err != nil {
			return b.err
		}

		db.nextBatchBytes = batchCapacity(b.writes.Len())
		if err := db.apply(b); err != nil {
			return err
		}
		return db.gaps.measure(db.engine.pebble)
	})
}

// Close closes the store. If the node is closing, the last store makes all commits durable.
// Otherwise the copy is leaving the node or has failed, and must not wait for disk space.
func (db *DB) Close() error {
	close(db.done)
	db.running.Wait()
	db.filters.close()
	db.memory.stores.Add(-1)
	return db.memory.release(db.engine, notify.Closed(db.closing))
}
