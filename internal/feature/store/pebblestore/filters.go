package pebblestore

import (
	"sync"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// A filter of the last level saves reading a block for an absent key. But a lookup needs the whole filter of
// its table, which is as large as dozens of blocks. Once the filters outgrow the block cache, nearly every lookup
// reads one from its file. A store therefore uses those filters only while it has a share of the node's
// filterBudget for all of them. A large store thus does not take the filters from a small one.

const (
	// filterBits is the size of a filter for each key.
	filterBits = 10
	// filterCheckLookups is how many keys PeekAll looks up in a store between two checks of its filters' size.
	// A store with fewer lookups takes nothing from the budget.
	filterCheckLookups = 4096
)

// A filterBudget limits the last level's filters that the stores of a node use. It is safe for concurrent use.
type filterBudget struct {
	mu   sync.Mutex
	free int64 // bytes
}

// A filterShare is one store's part of a filterBudget. It is safe for concurrent use.
type filterShare struct {
	budget  *filterBudget
	lookups atomic.Int64
	granted atomic.Bool

	// budget.mu guards these fields.
	bytes  int64
	closed bool
}

// resize takes bytes from the budget in place of the present share. If they do not fit, it takes nothing.
func (s *filterShare) resize(bytes int64) {
	s.budget.mu.Lock()
	defer s.budget.mu.Unlock()

	s.releaseLocked()
	fits := bytes <= s.budget.free && !s.closed // a query may outlast its store
	if fits {
		s.bytes = bytes
		s.budget.free -= bytes
	}
	s.granted.Store(fits)
}

// close returns the share permanently.
func (s *filterShare) close() {
	s.budget.mu.Lock()
	defer s.budget.mu.Unlock()

	s.releaseLocked()
	s.closed = true
}

func (s *filterShare) releaseLocked() {
	s.budget.free += s.bytes
	s.bytes = 0
}

// usesLastFilters counts the lookups of some keys, and reports whether they should use the filters of the last
// level. It must be called through the guard.
func (db *DB) usesLastFilters(keys int) bool {
	s := &db.filters
	total := s.lookups.Add(int64(keys))
	if total/filterCheckLookups == (total-int64(keys))/filterCheckLookups {
		return s.granted.Load()
	}

	// The listing fails only if Pebble misses a table, which its reads report. The last decision then stands.
	levels, err := db.engine.pebble.SSTables(pebble.WithKeyRangeFilter(db.prefix, PrefixEnd(db.prefix)))
	if err == nil {
		if bytes, known := filterBytes(levels[len(levels)-1]); known {
			s.resize(bytes)
		}
	}
	return s.granted.Load()
}

// filterBytes estimates the size of the filters of some tables. It is unknown until Pebble has loaded their
// statistics, which it does in the background.
func filterBytes(tables []pebble.SSTableInfo) (bytes int64, known bool) {
	for _, t := range tables {
		if t.TableStats.NumEntries == 0 {
			return 0, false
		}
		bytes += int64(t.TableStats.NumEntries) * filterBits / 8
	}
	return bytes, true
}
