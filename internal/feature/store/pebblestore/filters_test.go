package pebblestore

import (
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/cockroachdb/pebble/v2"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// withFilterBudget calls test with a node whose budget holds the filters of a thousand keys.
func withFilterBudget(t *testing.T, test func(node)) {
	virtual.Test(t, func(t *testing.T) {
		n := newNode(t, simfs.New(1))
		n.memory.filters.free = 1000 * filterBits / 8
		test(n)
	})
}

// fillLastLevel replaces the store's keys, and compacts them into tables of their own in the last level.
func (f fixture) fillLastLevel(keys int) {
	require.NoError(f.t, f.Write(func(w Writer) { w.DeleteRange([]byte("k"), []byte("l")) }))
	f.fill(keys, "value")
	f.commit()

	require.NoError(f.t, f.engine.pebble.Compact(f.t.Context(), f.prefix, PrefixEnd(f.prefix), false))
	synctest.Wait() // for the tables' statistics
}

// usesFilters looks up enough absent keys for a check. It then reports whether a filter has answered for further
// ones, and requires the same of queries and commands.
func (f fixture) usesFilters() bool {
	absent := make([][]byte, 16)
	for i := range absent {
		absent[i] = fmt.Appendf(nil, "k%04d-absent", i)
	}
	peek := func(r *Reader) (bool, error) {
		before := f.engine.pebble.Metrics().Filter.Hits
		r.PeekAll(absent, nil)
		return f.engine.pebble.Metrics().Filter.Hits > before, nil
	}

	for range filterCheckLookups / len(absent) {
		_, err := Lookup(f.DB, peek)
		require.NoError(f.t, err)
	}

	inQuery, err := Lookup(f.DB, peek)
	require.NoError(f.t, err)
	inCommand, err := Update(f.DB, func(b *Batch) (bool, error) { return peek(&b.Reader) })
	require.NoError(f.t, err)
	require.Equal(f.t, inQuery, inCommand)
	return inQuery
}

func TestAStoreUsesTheLastFiltersOnlyWhileTheyFit(t *testing.T) {
	withFilterBudget(t, func(n node) {
		db := n.open("a")
		defer db.Close()

		db.fillLastLevel(900)
		require.True(t, db.usesFilters())
		require.True(t, db.usesFilters(), "its share must not count twice")

		db.fillLastLevel(1100)
		require.False(t, db.usesFilters())

		db.fillLastLevel(100)
		require.True(t, db.usesFilters())
	})
}

func TestTheStoresOfANodeShareTheBudgetForFilters(t *testing.T) {
	withFilterBudget(t, func(n node) {
		open := func(name string, keys int) fixture {
			db := n.open(name)
			db.fillLastLevel(keys)
			return db
		}
		large := open("large", 5000)
		defer large.Close()
		first := open("first", 600)
		second := open("second", 600)
		defer second.Close()

		require.False(t, large.usesFilters())
		require.True(t, first.usesFilters())
		require.False(t, second.usesFilters())

		require.NoError(t, first.Close())
		first.filters.resize(600) // as by a query that has outlasted its store
		require.True(t, second.usesFilters())
	})
}

func TestFiltersHaveNoSizeUntilAllStatisticsAreLoaded(t *testing.T) {
	tables := make([]pebble.SSTableInfo, 2)
	tables[0].TableStats.NumEntries = 800
	_, known := filterBytes(tables)
	require.False(t, known)

	tables[1].TableStats.NumEntries = 80
	bytes, known := filterBytes(tables)
	require.True(t, known)
	require.EqualValues(t, 1100, bytes)
}
