package metastore

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"

	"github.com/stelelog/stele/raftlog"
)

// database stores the state in Pebble and keeps Pebble's failures from ending the process.
//
// Every call into Pebble goes through run, on its own goroutine. On an unrecoverable error
// Pebble calls Fatalf, which must not return, so that goroutine blocks forever with its locks
// held, and others may block behind it. A failed write blocks likewise (see failStopFS).
// Callers are not blocked, because run returns as soon as the database fails.
//
// A failed database is abandoned: Pebble is not closed, and its goroutines and memory remain
// until the process exits. close still releases its files and directory lock (see revocableFS).
//
// Commits do not sync the write-ahead log (see write).
type database struct {
	pebble *pebble.DB
	fs     *revocableFS
	log    *zap.Logger
	failed chan struct{} // closed when err is set

	mu struct {
		sync.Mutex
		err        error // why the database failed
		closed     bool
		generation uint32
	}
	running sync.WaitGroup // calls into Pebble; Add only under mu and before closed
}

const (
	prefixState = 'S'
	prefixLocal = 'L'
)

// pebbleFormat is part of the directory format. Pebble upgrades a database
// irreversibly, so following FormatNewest would let a dependency update in the
// host program prevent a rollback.
const pebbleFormat = pebble.FormatValueSeparation

// openDatabase opens or creates the database in dir. It closes it again if ctx has ended
// meanwhile.
func openDatabase(ctx context.Context, fs vfs.FS, dir string, log *zap.Logger) (*database, error) {
	d := &database{fs: newRevocableFS(fs), log: log, failed: make(chan struct{})}
	cache := pebble.NewCache(4 << 20)
	defer cache.Unref()
	var armed atomic.Bool
	opts := &pebble.Options{
		FS:                 orderedFS{failStopFS{d.fs, d, &armed}},
		Cache:              cache,
		FormatMajorVersion: pebbleFormat,
		Logger:             pebbleLogger{d},
		MemTableSize:       1 << 20, // small, because metadata is small and the process belongs to the host
		MaxOpenFiles:       64,
		EventListener:      d.events(),
	}
	err := d.run(func() (err error) {
		if d.pebble, err = pebble.Open(dir, opts); err != nil {
			return openError(dir, err)
		}
		if err := syncParents(fs, dir); err != nil {
			return err
		}
		armed.Store(true)
		return d.readGeneration()
	})
	if err != nil {
		_ = d.close() // unlocks the directory; err is the cause
		return nil, err
	}
	if ctx.Err() != nil {
		return nil, raftlog.Retry(errors.Join(ctx.Err(), d.close()))
	}
	return d, nil
}

// syncParents syncs the parent and grandparent of dir. Their creator may not have, and synced
// data must be reachable after a crash.
func syncParents(fs vfs.FS, dir string) error {
	for range 2 {
		dir = fs.PathDir(dir)
		if err := syncDir(fs, dir); err != nil {
			return err
		}
	}
	return nil
}

// run calls f and returns its error. Only such functions may use Pebble. If the database fails,
// run returns the failure at once while f may still be running, so f must not write anything
// that the caller uses afterwards. Use query to get a result.
func (d *database) run(f func() error) error {
	d.mu.Lock()
	if d.mu.err != nil || d.mu.closed {
		defer d.mu.Unlock()
		if d.mu.err != nil {
			return d.mu.err
		}
		return ErrClosed
	}
	d.running.Add(1)
	d.mu.Unlock()
	return d.start(func() error {
		defer d.running.Done()
		return f()
	})
}

// query is like run for a function with a result. On error it returns the zero value, because f
// may still be running.
func query[T any](d *database, f func() (T, error)) (T, error) {
	var result, none T
	err := d.run(func() (err error) {
		result, err = f()
		return err
	})
	if err != nil {
		return none, err
	}
	return result, nil
}

func (d *database) start(f func() error) error {
	done := make(chan error, 1)
	go func() {
		defer func() {
			if p := recover(); p != nil {
				d.fail(fmt.Errorf("metastore: pebble panicked: %v", p))
			}
		}()
		done <- f()
	}()
	select {
	case err := <-done:
		return err
	case <-d.failed:
		return d.failure()
	}
}

// fail makes all running and future calls return err. Only the first error is kept.
func (d *database) fail(err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.mu.err == nil {
		d.mu.err = err
		close(d.failed)
		d.log.Error("metadata database failed and was abandoned", zap.Error(err))
	}
}

// failure returns the error that failed the database, or nil.
func (d *database) failure() error {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.mu.err
}

// close waits for running calls and closes Pebble. If the database has failed, close abandons
// it and returns the failure. It is idempotent.
func (d *database) close() error {
	defer func() {
		if d.failure() != nil {
			d.fs.revoke()
		}
	}()
	d.mu.Lock()
	if d.mu.err != nil || d.mu.closed {
		defer d.mu.Unlock()
		return d.mu.err
	}
	d.mu.closed = true
	d.mu.Unlock()
	return d.start(func() error {
		d.running.Wait()
		if d.pebble == nil {
			return nil
		}
		return d.pebble.Close()
	})
}

// The functions below must be called inside run.

// newest returns a view of the current state.
func (d *database) newest() view { return stateView{d.pebble, d.generation()} }

// stateView is one generation of the state, in the database or in a Pebble snapshot.
type stateView struct {
	pebble.Reader
	generation uint32
}

func stateKey(generation uint32, key []byte) []byte {
	b := binary.BigEndian.AppendUint32([]byte{prefixState}, generation)
	return append(b, key...)
}

const stateKeyPrefix = 1 + 4

func (v stateView) get(key []byte) ([]byte, error) {
	return getPebble(v.Reader, stateKey(v.generation, key))
}

func (v stateView) scan(prefix []byte, f func(key, value []byte) error) error {
	return scanPebble(v.Reader, stateKey(v.generation, prefix), f)
}

// getPebble returns a copy of the value, or nil if there is none.
func getPebble(r pebble.Reader, key []byte) ([]byte, error) {
	v, closer, err := r.Get(key)
	if err == pebble.ErrNotFound {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("metastore: read: %w", err)
	}
	v = append([]byte{}, v...)
	return v, closer.Close()
}

// scanPebble calls f for each Pebble key with the given prefix. It strips the generation from
// the keys.
func scanPebble(r pebble.Reader, prefix []byte, f func(key, value []byte) error) error {
	return scanRange(r, prefix, prefixEnd(prefix), f)
}

// scanRange is like scanPebble for the keys in [first, end).
func scanRange(r pebble.Reader, first, end []byte, f func(key, value []byte) error) (err error) {
	it, err := r.NewIter(&pebble.IterOptions{LowerBound: first, UpperBound: end})
	if err != nil {
		return fmt.Errorf("metastore: read: %w", err)
	}
	defer func() {
		if e := it.Close(); e != nil && err == nil {
			err = fmt.Errorf("metastore: read: %w", e)
		}
	}()
	for it.First(); it.Valid(); it.Next() {
		v, err := it.ValueAndErr()
		if err != nil {
			return fmt.Errorf("metastore: read: %w", err)
		}
		if err := f(it.Key()[stateKeyPrefix:], v); err != nil {
			return err
		}
	}
	return nil
}

// prefixEnd returns the smallest key that is greater than all keys with the prefix.
func prefixEnd(prefix []byte) []byte {
	b := slices.Clone(prefix)
	for i := len(b) - 1; i >= 0; i-- {
		if b[i]++; b[i] != 0 {
			return b[:i+1]
		}
	}
	return nil
}

// write commits t as one atomic batch, which holds both the commands' effects and the applied
// index.
//
// It does not sync. A crash can lose only a suffix of the batches, which also rewinds the
// applied index. Raft then replays the lost entries, which were durable before they were
// applied.
func (d *database) write(t *tx) error {
	b := d.pebble.NewBatch()
	defer b.Close()
	for _, key := range t.written("") {
		k := stateKey(d.generation(), []byte(key))
		var err error
		if v := t.writes[key]; v == nil {
			err = b.Delete(k, nil)
		} else {
			err = b.Set(k, v, nil)
		}
		if err != nil {
			return fmt.Errorf("metastore: write: %w", err)
		}
	}
	return commit(b)
}

func commit(b *pebble.Batch) error {
	if err := b.Commit(pebble.NoSync); err != nil {
		return fmt.Errorf("metastore: write: %w", err)
	}
	return nil
}

// pebbleLogger implements pebble.Logger.
type pebbleLogger struct{ d *database }

func (pebbleLogger) Infof(string, ...any) {}

func (l pebbleLogger) Errorf(format string, args ...any) {
	l.d.log.Error("pebble: " + fmt.Sprintf(format, args...))
}

// Fatalf fails the database and blocks forever, because Pebble cannot continue.
func (l pebbleLogger) Fatalf(format string, args ...any) {
	l.d.fail(fmt.Errorf("metastore: pebble: "+format, args...))
	select {}
}

// events returns the listener for Pebble's errors. It uses only their text,
// because formatting them any other way adds a stack trace.
func (d *database) events() *pebble.EventListener {
	return &pebble.EventListener{
		BackgroundError: func(err error) {
			d.log.Error("pebble: background job failed; retrying", zap.String("error", err.Error()))
		},
		DataCorruption: func(info pebble.DataCorruptionInfo) {
			d.fail(corruptionError(info.Path, info.Details))
			select {} // as in Fatalf; a compaction would retry without pause
		},
	}
}

func corruptionError(path string, cause error) error {
	return &raftlog.DamageError{Path: path, Reason: "corrupt metadata database: " + cause.Error()}
}

// openError classifies an error of pebble.Open. Pebble does not mark missing or
// truncated tables as corruption, so those are recognized by their text.
func openError(dir string, err error) error {
	text := err.Error()
	if pebble.IsCorruptionError(err) || strings.Contains(text, "object size mismatch") ||
		strings.Contains(text, "unknown to the objstorage provider") {
		return corruptionError(dir, err)
	}
	return fmt.Errorf("metastore: open %s: %w", dir, err)
}
