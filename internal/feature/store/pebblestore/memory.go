package pebblestore

import (
	"cmp"
	"errors"
	"io/fs"
	"slices"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/disk/leftover"
	"github.com/stelelog/stele/internal/disk/pebbledb"
	"github.com/stelelog/stele/internal/disk/shortage"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/storage"
)

const minMemtable = 256 << 10

// Memory holds what the stores of a node share: a database, and with it the memtables, the
// caches and the file descriptors. Each store gets of these what its load calls for.
// Nothing is allocated while none is open. Memory is safe for concurrent use.
//
// A database per store would isolate their failures, but takes eight descriptors and 256 KiB even
// if the store is idle. Closing idle ones would cost a dozen syncs for each call that finds its
// store closed.
type Memory struct {
	// These fields may be nil, and must be set before the first use.
	Leftovers *leftover.Set          // retries the failed removals of tables
	Spares    func(bytes int64) bool // reports whether the disk has space for a write to a table
	Closing   <-chan struct{}        // is closed when the node closes

	budget  int64
	stores  atomic.Int64 // that are open
	filters filterBudget

	adopting shortage.Mutex // held while a store leaves a database of its own; before mu

	mu      shortage.Mutex // held while a database is opened or closed
	shared  *engine        // nil unless it has users
	own     []*engine      // the open databases that stores keep for themselves
	cache   *pebble.Cache  // nil unless engines > 0
	recent  recentReads    // likewise
	engines int

	presence *presenceTable // nil unless engines > 0
}

// NewMemory returns the share of a budget, in bytes. It is a sixth, and stops growing where
// the node's other limits do.
func NewMemory(budget int64) *Memory {
	m := &Memory{budget: min(budget, 8<<30)}
	m.filters.free = m.budget / 32 // about half of what the memtables and the presence table leave of the block cache
	return m
}

// memtable returns the size of a full memtable. A larger one means fewer compactions, but comes out of the block cache.
func (m *Memory) memtable() int64 { return m.share(32) }

// share returns a fraction of the budget, within the limits of a memtable.
func (m *Memory) share(divisor int64) int64 { return min(max(m.budget/divisor, minMemtable), 16<<20) }

func sharedDir(fs storage.FS, storeDir string) string {
	return fs.PathJoin(fs.PathDir(storeDir), stores.SharedDir)
}

// openLocked opens a database with one user.
func (m *Memory) openLocked(fs storage.FS, dir string, logger *zap.Logger, memtable int64) (*engine, error) {
	m.engines++
	if m.engines == 1 {
		recent := m.budget / 256
		m.recent = newRecentReads(recent)
		m.cache = pebble.NewCache(m.budget/6 - recent) // Pebble subtracts the memtables
		m.presence = &presenceTable{cache: m.cache, bytes: int(m.budget / 32)}
	}

	e, err := m.openEngine(fs, dir, logger, memtable)
	if err != nil {
		m.noteClosedLocked()
		return nil, err
	}

	e.users = 1
	e.recent = m.recent
	e.presence = m.presence
	return e, nil
}

func (m *Memory) noteClosedLocked() {
	m.engines--
	if m.engines == 0 {
		m.cache.Unref()
		m.cache = nil
		m.recent = nil
		m.presence = nil
	}
}

// acquire returns the shared database in dir. The caller must release it. A damaged database is
// removed, so that the next call creates an empty one.
func (m *Memory) acquire(fs storage.FS, dir string, logger *zap.Logger) (*engine, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if m.shared != nil && m.shared.guard.Err() != nil {
		_ = m.closeSharedLocked(false) // its users report the failure
	}
	if m.shared != nil {
		m.shared.users++
		return m.shared, nil
	}

	e, err := m.openLocked(fs, dir, logger, m.memtable())
	if err == nil {
		if err = e.guard.Run(e.clearOrphans); err == nil {
			m.shared = e
			return e, nil
		}
		_ = e.close(false) // err is the cause
		m.noteClosedLocked()
	}

	// Nothing is lost, because each store is rebuilt from its topic.
	if errors.Is(err, stores.ErrDamaged) {
		err = errors.Join(err, stores.RemoveDir(fs, dir))
	}
	return nil, err
}

// release ends a use of e, and returns its failure, if any. The last user closes it, and makes its
// commits durable if flush is set.
func (m *Memory) release(e *engine, flush bool) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	e.users--
	if e.users > 0 {
		return e.guard.Err()
	}

	defer m.noteClosedLocked()
	if e == m.shared {
		return m.closeSharedLocked(flush)
	}
	m.own = slices.DeleteFunc(m.own, func(o *engine) bool { return o == e })
	return e.close(flush)
}

// closeSharedLocked closes the shared database, and removes it if it is empty or damaged.
func (m *Memory) closeSharedLocked(flush bool) error {
	e := m.shared
	m.shared = nil

	// A database that cannot be read does not count as empty.
	key, err := pebbledb.Query(e.guard, func() ([]byte, error) { return e.first(nil) })
	empty := key == nil && err == nil
	if err = cmp.Or(e.close(flush && !empty), err); empty || errors.Is(err, stores.ErrDamaged) {
		err = errors.Join(err, stores.RemoveDir(e.fs, e.dir))
	}
	return err
}

// Discard deletes the keys of the store whose directory was dir. The store must be closed.
func (m *Memory) Discard(fsys storage.FS, dir string, logger *zap.Logger) error {
	if _, err := fsys.Stat(sharedDir(fsys, dir)); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	e, err := m.acquire(fsys, sharedDir(fsys, dir), logger)
	if err != nil {
		return err
	}
	err = e.guard.Run(func() error { return e.clear(prefixOf(fsys.PathBase(dir))) })
	return cmp.Or(err, m.release(e, false))
}
