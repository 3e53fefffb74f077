package pebblestore

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

const (
	layers    = 3
	layerKeys = 100
	// layerBytes makes the layers as expensive to compact as two and a half samples are to read.
	layerBytes = sampledLookups * probeBytes * 5 / 2
)

// withLayers calls test with a store that has tables in level 0, which all cover the same keys.
func withLayers(t *testing.T, test func(db fixture, fs *simfs.FS)) {
	virtual.Test(t, func(t *testing.T) {
		fs := simfs.New(1)
		db := node{t, fs, NewMemory(512 << 20)}.open("a")
		defer db.Close()

		random := rand.NewChaCha8([32]byte{})
		for range layers {
			require.NoError(t, db.Write(func(w Writer) {
				for i := range layerKeys {
					value := make([]byte, layerBytes/layerKeys)
					_, _ = random.Read(value) // never fails
					w.Set(fmt.Appendf(nil, "k%04d", i), value)
				}
			}))
			db.commit()
			require.NoError(t, db.engine.guard.Run(db.engine.pebble.Flush))
		}

		synctest.Wait()
		require.Equal(t, layers, db.sublevels())
		test(db, fs)
	})
}

func (f fixture) sublevels() int { return int(f.engine.pebble.Metrics().Levels[0].Sublevels) }

// sample makes as many lookups of a key as some samples stand for.
func (f fixture) sample(samples int, key string) {
	for range samples {
		f.engine.lookups.Store(sampledLookups - 1)
		_, err := Lookup(f.DB, func(r *Reader) ([]byte, error) { return r.Get([]byte(key)), nil })
		require.NoError(f.t, err)
		synctest.Wait()
	}
}

func TestLevelZeroIsCompactedOnceReadsHavePaidForIt(t *testing.T) {
	withLayers(t, func(db fixture, _ *simfs.FS) {
		db.fill(1, "in the memtable")
		db.commit()
		want := db.mustContent()
		flushes := db.engine.guard.Flushes()

		db.sample(10, "outside of the tables")
		db.sample(2, "k0000")
		virtual.Sleep(time.Hour)
		require.Equal(t, layers, db.sublevels())

		db.sample(1, "k0000")
		require.Zero(t, db.sublevels())
		require.Equal(t, want, db.mustContent())
		require.Equal(t, flushes, db.engine.guard.Flushes())
	})
}

func TestEveryQueryCountsItsLookups(t *testing.T) {
	db := open(t, simfs.New(1))
	defer db.Close()

	_, err := db.Get([]byte("a"))
	require.NoError(t, err)
	_, err = Lookup(db.DB, func(r *Reader) (struct{}, error) {
		r.PeekAll([][]byte{{'b'}, {'c'}}, nil)
		return struct{}{}, nil
	})
	require.NoError(t, err)
	db.mustContent()
	require.EqualValues(t, 4, db.engine.lookups.Load())
}

func TestADatabaseThatIsWrittenDoesNotSettle(t *testing.T) {
	withLayers(t, func(db fixture, _ *simfs.FS) {
		for range 3 {
			db.sample(2, "k0000")
			db.fill(1, string(make([]byte, quietBytes)))
			db.commit()
		}
		require.GreaterOrEqual(t, db.sublevels(), layers)
	})
}

func TestSettlingLeavesAFullDiskAlone(t *testing.T) {
	withLayers(t, func(db fixture, fs *simfs.FS) {
		fs.SetSize(layers * layerBytes * 3 / 2)
		db.sample(10, "k0000")

		// By default, Pebble itself would compact a table after iterators have read about 100 MiB.
		keys := slices.Repeat([][]byte{[]byte("k0000")}, (300<<20)/(layerBytes/layerKeys))
		_, err := Lookup(db.DB, func(r *Reader) (struct{}, error) {
			r.PeekAll(keys, func(int, []byte) bool { return true })
			return struct{}{}, nil
		})
		require.NoError(t, err)

		virtual.Sleep(time.Minute)
		require.NoError(t, db.engine.guard.Err())
		require.Equal(t, layers, db.sublevels())

		fs.SetSize(0)
		db.sample(1, "k0000")
		require.Zero(t, db.sublevels())
	})
}

func TestNoCallWaitsWhileADatabaseSettles(t *testing.T) {
	withLayers(t, func(db fixture, fs *simfs.FS) {
		db.sample(2, "k0000")
		delayCompactions(fs, time.Minute) // the cache has this key's blocks
		began := time.Now()

		db.sample(5, "k0000")
		require.EqualValues(t, 1, db.engine.pebble.Metrics().Compact.NumInProgress)
		for range compactedDepth {
			require.False(t, db.deepen())
		}
		require.Zero(t, time.Since(began))
	})
}

func TestCompactionBytes(t *testing.T) {
	table := func(first, last string, size uint64) (t pebble.SSTableInfo) {
		t.Smallest.UserKey = []byte(first)
		t.Largest.UserKey = []byte(last)
		t.Size = size
		return t
	}
	levelZero := []pebble.SSTableInfo{table("c", "f", 1), table("x", "z", 2), table("a", "d", 4)}
	next := []pebble.SSTableInfo{table("a", "c", 10), table("d", "g", 20), table("h", "z", 40)}
	last := []pebble.SSTableInfo{table("a", "b", 100), table("bb", "cc", 200), table("d", "z", 400)}

	require.EqualValues(t, 5, compactionBytes([][]pebble.SSTableInfo{levelZero, nil}, []byte("b")))
	require.EqualValues(t, 5+30, compactionBytes([][]pebble.SSTableInfo{levelZero, nil, next}, []byte("b")))
	require.EqualValues(t, 5+30+10+300, compactionBytes([][]pebble.SSTableInfo{levelZero, nil, next, last}, []byte("b")))
}
