package metastore

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/disk/leftover"
	"github.com/stelelog/stele/internal/disk/pebbledb"
	"github.com/stelelog/stele/raftlog"
)

// database stores the state in Pebble. Every call into Pebble goes through run, so that Pebble's
// failures cannot end the process or block a caller.
//
// Commits do not sync the write-ahead log (see write).
type database struct {
	engine any // *engine; see engineOf
	failed <-chan struct{}

	mu struct {
		sync.Mutex
		generation uint32
	}
}

// engine holds the parts of a database that have Pebble's types.
type engine struct {
	guard *pebbledb.Guard
	*pebble.DB
}

// engineOf returns the engine of d.
//
// No field or method that can be reached from a Store may name one of Pebble's types. The
// compiler would instantiate Pebble's generics again in every package that uses a Store or a
// stele.Node, which takes over a second each.
func engineOf(d *database) *engine { return d.engine.(*engine) }

const (
	prefixState = 'S'
	prefixLocal = 'L'
)

func newDatabase(fs vfs.FS, log *zap.Logger, leftovers *leftover.Set) *database {
	g := pebbledb.NewGuard(pebbledb.Config{
		Name:      "metastore",
		What:      "metadata database",
		FS:        fs,
		Logger:    log,
		ErrClosed: ErrClosed,
		Corrupt:   corruptionError,
		Leftovers: leftovers,
	})
	return &database{engine: &engine{guard: g}, failed: g.Failed()}
}

// open must be called inside database.run.
func (e *engine) open(dir string, opts *pebble.Options) (err error) {
	e.DB, err = e.guard.Open(dir, opts)
	return err
}

// openDatabase opens or creates the database in dir. It closes it again if ctx has ended
// meanwhile.
func openDatabase(ctx context.Context, fs vfs.FS, dir string, log *zap.Logger, leftovers *leftover.Set) (*database, error) {
	d := newDatabase(fs, log, leftovers)
	cache := pebble.NewCache(4 << 20)
	defer cache.Unref()
	opts := &pebble.Options{
		Cache:        cache,
		MemTableSize: 1 << 20, // small, because metadata is small and the process belongs to the host
		MaxOpenFiles: 64,
	}

	err := d.run(func() error {
		if err := engineOf(d).open(dir, opts); err != nil {
			return err
		}
		if err := syncParents(fs, dir); err != nil {
			return err
		}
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
		if err := pebbledb.SyncDir(fs, dir); err != nil {
			return fmt.Errorf("metastore: %w", err)
		}
	}
	return nil
}

// run and query call into Pebble through pebbledb.Guard, so that a failure of Pebble cannot end
// the process or block the caller.
func (d *database) run(f func() error) error { return engineOf(d).guard.Run(f) }

func query[T any](d *database, f func() (T, error)) (T, error) {
	return pebbledb.Query(engineOf(d).guard, f)
}

// failure returns the error that failed the database, or nil.
func (d *database) failure() error { return engineOf(d).guard.Err() }

func (d *database) close() error { return engineOf(d).guard.Close() }

// The functions below must be called inside run.

// newest returns a view of the current state.
func (d *database) newest() view { return stateView{engineOf(d), d.generation()} }

// stateView reads one copy (generation) of the state, in the database or in a Pebble snapshot.
// Each received raft snapshot is stored as a new generation.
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

// scanPebble calls f for each Pebble key with the given prefix. It strips the prefix that names
// the state's copy (generation) from the keys.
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
		b[i]++
		if b[i] != 0 {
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
	b := engineOf(d).NewBatch()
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

func corruptionError(path string, cause error) error {
	return &raftlog.DamageError{Path: path, Reason: "corrupt metadata database: " + cause.Error()}
}
