package pebblestore

import (
	"sync"

	"github.com/cockroachdb/pebble/v2"
)

// largeStores is the number of databases on a node that get large memtables.
const largeStores = 4

// Memory is the share of a node's memory budget that its databases use together. They have
// one block cache, from which Pebble subtracts their memtables. Nothing is allocated while
// none is open. Memory is safe for concurrent use.
type Memory struct {
	budget int64

	mu          sync.Mutex
	cache       *pebble.Cache // nil unless open > 0
	open, large int
}

// NewMemory returns the share of a budget, in bytes. It is a sixth, and stops growing where
// the node's other limits do.
func NewMemory(budget int64) *Memory { return &Memory{budget: min(budget, 8<<30)} }

// acquire returns the cache and the memtable size for a database. A memtable starts at 256 KiB
// and grows only when it fills up; a busy database has two.
func (m *Memory) acquire() (cache *pebble.Cache, memtable uint64, release func()) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.open++; m.open == 1 {
		m.cache = pebble.NewCache(m.budget / 6)
	}
	size, large := m.budget/1024, 0
	if m.large < largeStores {
		size, large = m.budget/128, 1
	}
	m.large += large
	return m.cache, uint64(min(max(size, 256<<10), 16<<20)), sync.OnceFunc(func() {
		m.mu.Lock()
		defer m.mu.Unlock()
		m.large -= large
		if m.open--; m.open == 0 {
			m.cache.Unref()
			m.cache = nil
		}
	})
}
