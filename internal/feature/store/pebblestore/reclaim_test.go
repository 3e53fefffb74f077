package pebblestore

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

const (
	waveKeys       = 600
	waveValueBytes = 10 << 10
)

// withFullStore calls test with a store whose tables have waveKeys values that cannot be compressed.
func withFullStore(t *testing.T, test func(n node, db *fixture)) {
	withStore(t, func(db fixture) { db.setRandom(0, waveKeys) }, test)
}

// withStore calls test with a store whose tables have what fill has written.
func withStore(t *testing.T, fill func(db fixture), test func(n node, db *fixture)) {
	virtual.Test(t, func(t *testing.T) {
		n := node{t, simfs.New(1), NewMemory(512 << 20)}
		db := n.open("a")
		defer func() { require.NoError(t, db.Close()) }()

		// While the values are in level 0, a flush of their tombstones makes Pebble itself compact them.
		fill(db)
		require.NoError(t, db.engine.guard.Run(func() error {
			return db.engine.pebble.Compact(t.Context(), db.prefix, PrefixEnd(db.prefix), false)
		}))
		synctest.Wait()
		require.Greater(t, n.diskBytes(), waveKeys*waveValueBytes)
		test(n, &db)
	})
}

func (f fixture) setRandom(first, n int) {
	random := rand.NewChaCha8([32]byte{byte(first), byte(first >> 8)})
	require.NoError(f.t, f.Write(func(w Writer) {
		for _, key := range numbered("k", first, n) {
			value := make([]byte, waveValueBytes)
			_, _ = random.Read(value) // never fails
			w.Set([]byte(key), value)
		}
	}))
	f.commit()
}

// setCompressible writes waveKeys values that compress to a quarter, and then take as much disk as those of setRandom.
func (f fixture) setCompressible() {
	random := rand.NewChaCha8([32]byte{})
	for _, key := range numbered("k", 0, waveKeys) {
		part := make([]byte, waveValueBytes)
		_, _ = random.Read(part) // never fails
		require.NoError(f.t, f.Write(func(w Writer) { w.Set([]byte(key), bytes.Repeat(part, 4)) }))
	}
	f.commit()
}

func (f fixture) deleteNumbered(first, n int) {
	require.NoError(f.t, f.Write(func(w Writer) {
		for _, key := range numbered("k", first, n) {
			w.Delete([]byte(key))
		}
	}))
	f.commit()
}

func (n node) bytesWritten() int64 { return n.fs.Counts("/").BytesWritten }

func TestAWaveOfDeletionsFreesItsDiskSpace(t *testing.T) {
	for _, restart := range []bool{false, true} {
		t.Run(fmt.Sprint("restart=", restart), func(t *testing.T) {
			withFullStore(t, func(n node, db *fixture) {
				db.deleteNumbered(1, waveKeys-1)
				want := db.mustContent()
				if restart {
					require.NoError(t, db.closeWithNode())
					*db = n.open("a")
				}

				virtual.Sleep(30 * time.Minute)
				require.Less(t, n.diskBytes(), 1<<20)
				require.Equal(t, want, db.mustContent())
			})
		})
	}
}

func TestSteadyDeletionsInAnotherStoreDoNotHideAWave(t *testing.T) {
	withFullStore(t, func(n node, db *fixture) {
		other := n.open("b")
		defer func() { require.NoError(t, other.Close()) }()

		db.deleteNumbered(1, waveKeys-1)
		for range 30 {
			other.deleteNumbered(0, waveKeys/10)
			virtual.Sleep(time.Minute)
		}
		require.Less(t, n.diskBytes(), 1<<20)
	})
}

func TestAStoreThatIsMostlyLiveIsNotRewritten(t *testing.T) {
	withFullStore(t, func(n node, db *fixture) {
		written := n.bytesWritten()
		db.deleteNumbered(0, waveKeys*2/5)

		virtual.Sleep(30 * time.Minute)
		require.Equal(t, written, n.bytesWritten())
	})
}

func TestCompressionDoesNotChangeWhichStoresAreRewritten(t *testing.T) {
	t.Run("mostly deleted", func(t *testing.T) {
		withStore(t, fixture.setCompressible, func(n node, db *fixture) {
			before := n.diskBytes()
			db.deleteNumbered(0, waveKeys*4/5)

			virtual.Sleep(30 * time.Minute)
			t.Logf("%d bytes have become %d", before, n.diskBytes())
			require.Less(t, n.diskBytes(), before/3)
		})
	})

	t.Run("mostly live", func(t *testing.T) {
		withStore(t, fixture.setCompressible, func(n node, db *fixture) {
			written := n.bytesWritten()
			db.deleteNumbered(0, waveKeys*2/5)

			virtual.Sleep(30 * time.Minute)
			require.Equal(t, written, n.bytesWritten())
		})
	})
}

func TestSteadyDeletionsStartNoRewriteUntilTheyEnd(t *testing.T) {
	withFullStore(t, func(n node, db *fixture) {
		const perMinute = 10
		written := n.bytesWritten()
		for first := 0; first < waveKeys; first += perMinute {
			db.deleteNumbered(first, perMinute)
			virtual.Sleep(time.Minute)
		}
		require.Equal(t, written, n.bytesWritten())

		virtual.Sleep(30 * time.Minute)
		require.Less(t, n.diskBytes(), 1<<20)
	})
}

func TestReclaimingWaitsForFreeDiskSpace(t *testing.T) {
	withFullStore(t, func(n node, db *fixture) {
		written := n.bytesWritten()
		db.deleteNumbered(1, waveKeys-1)
		n.fs.SetSize(waveKeys * waveValueBytes * 3 / 2)
		virtual.Sleep(30 * time.Minute)
		require.NoError(t, db.engine.guard.Err())
		require.Equal(t, written, n.bytesWritten())

		n.fs.SetSize(0)
		virtual.Sleep(15 * time.Minute)
		require.Less(t, n.diskBytes(), 1<<20)
	})
}
