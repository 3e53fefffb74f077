// Package pebblestore keeps the state of a [stores.Store] in Pebble.
//
// A store embeds a [DB], which has all its methods but Apply, Query and Run. Apply calls
// [Update] or [DB.Write], and the others call [View]. Keys that begin with a zero byte are reserved.
//
// The database has no write-ahead log, because the store's topic is one. A crash loses the
// memtables, which hold the latest batches together with their positions.
package pebblestore

import (
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/internal/pebbledb"
	"github.com/stelelog/stele/topic/internal/store/stores"
)

var (
	positionKey = []byte("\x00position")
	firstKey    = []byte{1} // lowest key that is not reserved

	errClosed = errors.New("store: the database is closed")
)

// A DB is the local copy of a store. Its methods follow the rules of stores.Store.
type DB struct {
	guard    *pebbledb.Guard
	pebble   *pebble.DB
	memtable int
	closing  <-chan struct{} // of the node
	release  func()
	done     chan struct{}
	running  sync.WaitGroup

	// One goroutine runs all updates, because a new one would grow its stack for each.
	updates chan func()
	updated chan struct{}
	batch   *Batch // since the last Commit, or nil
}

// Open opens or creates the database of a store.
func Open(env stores.Env, memory *Memory) (*DB, error) {
	cache, memtable, release := memory.acquire()
	db := &DB{
		memtable: int(memtable), closing: env.Life.Done(), release: release,
		done: make(chan struct{}), updates: make(chan func()), updated: make(chan struct{}, 1),
	}
	db.guard = pebbledb.NewGuard(pebbledb.Config{
		Name: "store", What: "the database of a store", FS: env.FS, ErrClosed: errClosed,
		Logger:  env.Logger.With(zap.String("topic", env.Topic.Name)),
		Corrupt: func(path string, cause error) error { return Damaged("%s: %s", path, cause.Error()) },
	})
	opts := &pebble.Options{Cache: cache, MemTableSize: memtable, DisableWAL: true, MaxOpenFiles: 128, LBaseMaxBytes: 16 * int64(memtable)}
	// Each compaction of level 0 rewrites the next level, which is far larger than a memtable.
	opts.L0CompactionThreshold, opts.L0StopWritesThreshold = 12, 24
	opts.Levels[0].FilterPolicy = bloom.FilterPolicy(10) // later levels inherit it
	err := db.guard.Run(func() (err error) {
		if db.pebble, err = db.guard.Open(env.Dir, opts); err != nil {
			return classify(err)
		}
		r := Reader{from: db.pebble}
		if position := r.Get(positionKey); position != nil || r.err != nil {
			return r.err
		}
		return db.clear() // of an interrupted Restore
	})
	if err != nil {
		_ = db.guard.Close() // err is the cause
		release()
		return nil, err
	}
	db.running.Go(func() {
		if err := db.guard.Run(db.runUpdates); err != nil && err != errClosed {
			env.Fail(err)
		}
	})
	return db, nil
}

// classify marks an error of opening a database as damage, unless the system refused a call.
func classify(err error) error {
	if _, system := errors.AsType[syscall.Errno](err); system && !errors.Is(err, fs.ErrNotExist) || errors.Is(err, stores.ErrDamaged) {
		return err
	}
	return Damaged("%s", err.Error())
}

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
	case <-db.guard.Failed():
		return db.guard.Err()
	}
	select {
	case <-db.updated:
		if !notify.Closed(db.guard.Failed()) {
			return err
		}
	case <-db.guard.Failed():
	}
	return db.guard.Err()
}

func (db *DB) pending() *Batch {
	if db.batch == nil {
		b := db.pebble.NewIndexedBatch()
		db.batch = &Batch{Reader{from: b}, b}
	}
	return db.batch
}

func (db *DB) discard() {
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
		b := db.pending()
		result, err = f(b)
		return b.firstError(err)
	})
	if err != nil {
		return none, err
	}
	return result, nil
}

// Write is like Update for a function that reads nothing. A batch is only memory until Commit, so
// f runs on the caller's goroutine, which is cheaper.
func (db *DB) Write(f func(Writer)) error {
	if notify.Closed(db.guard.Failed()) {
		return db.guard.Err()
	}
	b := db.pending()
	f(b)
	return b.err
}

// CacheBytes returns how much memory the store may use for a cache of its own.
func (db *DB) CacheBytes() int { return db.memtable / 4 }

// View calls f with the state as of the last Commit, which does not change while f runs. It
// returns the first error of the reader or f. It is safe for concurrent use. f must not wait.
//
// If the database fails, View returns while f may still be running.
func View[T any](db *DB, f func(*Reader) (T, error)) (T, error) {
	return pebbledb.Query(db.guard, func() (T, error) {
		s := db.pebble.NewSnapshot()
		r := Reader{from: s}
		result, err := f(&r)
		return result, errors.Join(r.firstError(err), s.Close())
	})
}

// Position returns the position that was last committed, or nil.
func (db *DB) Position() ([]byte, error) {
	return View(db, func(r *Reader) ([]byte, error) { return r.Get(positionKey), nil })
}

// Commit stores position with the updates since the last call, and shows them to View.
func (db *DB) Commit(position []byte) error {
	return db.update(func() error {
		b := db.pending()
		defer db.discard()
		if b.Set(positionKey, position); b.err != nil {
			return b.err
		}
		return b.writes.Commit(pebble.NoSync)
	})
}

// clear deletes all keys and the position at once. It must be called through db.guard.
func (db *DB) clear() error {
	it, err := db.pebble.NewIter(nil)
	if err != nil {
		return err
	}
	var end []byte
	if it.Last() {
		end = append(append(end, it.Key()...), 0)
	}
	if err := it.Close(); err != nil || end == nil {
		return err
	}
	return db.pebble.DeleteRange([]byte{0}, end, pebble.NoSync)
}

// Close closes the database. If the node is closing, it first makes all commits durable.
// Otherwise the copy is leaving the node or has failed, and must not wait for disk space.
func (db *DB) Close() error {
	defer db.release()
	var err error
	if notify.Closed(db.closing) {
		err = db.guard.Run(db.pebble.Flush)
	}
	close(db.done)
	if closed := db.guard.Close(); closed != nil {
		err = closed
	}
	db.running.Wait()
	return err
}
