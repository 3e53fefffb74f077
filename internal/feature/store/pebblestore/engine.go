package pebblestore

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"io/fs"
	"math"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/disk/pebbledb"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/storage"
)

// The stores of a node share the database in stores.SharedDir, next to their own directories,
// which are empty. The keys of a store belong to its directory: they are deleted if it is gone.
//
//	key = first 12 bytes of SHA-256(name of the store's directory) | the store's key
const prefixLen = 12

func prefixOf(dirName string) []byte {
	sum := sha256.Sum256([]byte(dirName))
	return sum[:prefixLen:prefixLen]
}

// An engine is an open Pebble database.
type engine struct {
	guard  *pebbledb.Guard
	pebble *pebble.DB
	recent recentReads
	fs     storage.FS
	dir    string
	users  int // guarded by Memory.mu

	presence *presenceTable

	writing   sync.RWMutex // held exclusively by touch
	unchecked atomic.Int64 // bytes committed since awaitRoom last found room
	roomAt    atomic.Int64 // guard.Flushes at that time, or -1
	reporting sync.Once    // starts reportCongestion

	compactingChain atomic.Bool

	lookups  atomic.Int64 // of keys, by queries
	settling struct {
		sync.Mutex // held by settle
		probeCost
	}

	committed atomic.Int64 // bytes since it was opened
	pacing    struct {
		sync.Mutex
		pacer
	}

	lifetime context.Context // ends at close
	end      context.CancelFunc
}

// openEngine opens or creates a database. A memtable starts at 256 KiB and grows only when it
// fills up; a busy database has two or three.
func (m *Memory) openEngine(fs storage.FS, dir string, logger *zap.Logger, memtable int64) (*engine, error) {
	lifetime, end := context.WithCancel(context.Background())
	e := &engine{
		fs:       fs,
		dir:      dir,
		lifetime: lifetime,
		end:      end,
		guard: pebbledb.NewGuard(pebbledb.Config{
			Name:      "store",
			What:      "the database of the stores",
			FS:        tableFS{fs, func(bytes int) error { return m.awaitSpace(lifetime, bytes) }},
			ErrClosed: errClosed,
			Leftovers: m.Leftovers,
			Logger:    logger.With(zap.String("dir", dir)),
			Corrupt:   func(path string, cause error) error { return Damaged("%s: %s", path, cause.Error()) },
		}),
	}
	e.roomAt.Store(-1)

	opts := &pebble.Options{
		Cache:         m.cache,
		MemTableSize:  uint64(memtable),
		DisableWAL:    true,
		MaxOpenFiles:  128,
		LBaseMaxBytes: 16 * memtable,
	}

	opts.L0CompactionThreshold = 2 * compactedDepth // Pebble doubles the depth
	opts.L0StopWritesThreshold = math.MaxInt32      // see awaitRoom
	opts.MemTableStopWritesThreshold = 3            // the third takes the commands that are in the log when writers begin to wait

	opts.TargetFileSizes[0] = max(memtable/2, 2<<20)             // so that the tables of a gigabyte can stay open
	opts.Levels[0].FilterPolicy = bloom.FilterPolicy(filterBits) // later levels inherit it

	opts.Experimental.ReadSamplingMultiplier = -1 // no read-triggered compactions; see settle

	if err := e.guard.Run(func() (err error) {
		if e.pebble, err = e.guard.Open(dir, opts); err != nil {
			return classify(err)
		}
		return nil
	}); err != nil {
		_ = e.close(false) // err is the cause
		return nil, err
	}
	return e, nil
}

// classify marks an error of opening a database as damage, unless the system refused a call.
func classify(err error) error {
	if _, system := errors.AsType[syscall.Errno](err); (system && !errors.Is(err, fs.ErrNotExist)) || errors.Is(err, stores.ErrDamaged) {
		return err
	}
	return Damaged("%s", err.Error())
}

// close closes the database, after making all commits durable if flush is set.
func (e *engine) close(flush bool) (err error) {
	e.end()
	if flush {
		err = e.guard.Run(e.pebble.Flush)
	}
	if closed := e.guard.Close(); closed != nil {
		err = closed
	}
	return err
}

// position returns the position that was last committed with a prefix, or nil.
func (e *engine) position(prefix []byte) ([]byte, error) {
	return pebbledb.Query(e.guard, func() ([]byte, error) {
		r := Reader{from: e.pebble, prefix: prefix}
		position := r.Get(positionKey)
		return position, r.err
	})
}

// The methods below must be called through e.guard.

// first returns the first key that is not below from, or nil.
func (e *engine) first(from []byte) (first []byte, _ error) {
	r := Reader{from: e.pebble}
	r.Scan(from, nil, func(key, _ []byte) bool { first = bytes.Clone(key); return false })
	return first, r.err
}

// worthCompacting is the size of deleted keys, in bytes on disk, that are freed right away.
const worthCompacting = 1 << 20

// clear deletes all keys with a prefix at once.
func (e *engine) clear(prefix []byte) error {
	it, err := e.pebble.NewIter(&pebble.IterOptions{LowerBound: prefix, UpperBound: PrefixEnd(prefix)})
	if err != nil {
		return err
	}

	// A store's own database has an empty prefix, which has no end. So the range ends after the last key.
	var end []byte
	if it.Last() {
		end = append(append(end, it.Key()...), 0)
	}
	if err := it.Close(); err != nil || end == nil {
		return err
	}

	size, err := e.pebble.EstimateDiskUsage(prefix, end)
	if err == nil {
		b := new(pebble.Batch)
		err = cmp.Or(b.DeleteRange(prefix, end, nil), e.apply(b))
	}

	if err == nil && size >= worthCompacting {
		// Pebble would keep much of the range until there are other writes, as it does if this fails.
		go e.guard.Run(func() error { return e.pebble.Compact(e.lifetime, prefix, end, false) })
	}
	return err
}

// clearOrphans deletes the keys of stores that have no directory. A crash can lose their deletion.
func (e *engine) clearOrphans() error {
	names, err := e.fs.List(e.fs.PathDir(e.dir))
	live := map[string]bool{}
	for _, name := range names {
		live[string(prefixOf(name))] = true
	}

	// After a failed listing nothing is deleted, since every store would seem to be gone.
	for next := []byte{}; next != nil && err == nil; {
		var key []byte
		if key, err = e.first(next); key == nil {
			break
		}

		prefix := key[:min(len(key), prefixLen)]
		next = PrefixEnd(prefix)
		if !live[string(prefix)] {
			err = e.clear(prefix)
		}
	}
	return err
}
