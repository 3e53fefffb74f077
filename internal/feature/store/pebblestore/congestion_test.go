package pebblestore

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// writeChain adds tables to the store "a", of which each overlaps only the one before it. It leaves them all in level 0.
func writeChain(n node, tables int) {
	require.NoError(n.t, n.filled("a").closeWithNode())
	db, err := pebble.Open("state/shared", &pebble.Options{FS: n.fs, DisableWAL: true, DisableAutomaticCompactions: true})
	require.NoError(n.t, err)

	for i := range tables {
		for _, order := range []int{i, i + 1} {
			require.NoError(n.t, db.Set(fmt.Appendf(prefixOf("a"), "orders/%04d", order), nil, pebble.NoSync))
		}
		require.NoError(n.t, db.Flush())
	}
	require.EqualValues(n.t, tables, db.Metrics().Levels[0].Sublevels)
	require.NoError(n.t, db.Close())
}

// delayCompactions makes the reads of tables wait until a duration from now.
func delayCompactions(fs *simfs.FS, d time.Duration) {
	resumes := time.Now().Add(d)
	fs.SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpRead && strings.HasSuffix(op.Path, ".sst") {
			time.Sleep(time.Until(resumes))
		}
		return nil
	})
}

// deepen adds a table on top of the last, and reports whether the database is then congested.
func (f fixture) deepen() bool {
	require.NoError(f.t, f.Write(func(w Writer) { w.Set([]byte("k"), make([]byte, minMemtable)) }))
	require.NoError(f.t, f.Commit([]byte("1")))
	require.NoError(f.t, f.engine.guard.Run(f.engine.pebble.Flush))

	congested, err := f.Congested()
	require.NoError(f.t, err)
	return congested
}

// Release 0.7.0 made the writers of such a database wait for ever.
func TestWritersDoNotWaitForSublevels(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		n := newNode(t, simfs.New(1))
		writeChain(n, stoppedDepth+1)
		db := n.open("a")
		defer db.Close()

		// Nor do they wait for the compaction that removes the sublevels.
		delayCompactions(n.fs, time.Minute)
		began := time.Now()
		for range compactedDepth + 1 {
			require.False(t, db.deepen())
		}
		require.Zero(t, time.Since(began))
		virtual.Sleep(0)
		require.Positive(t, db.engine.pebble.Metrics().Compact.NumInProgress)
	})
}

func TestSublevelsAreBounded(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		n := newNode(t, simfs.New(1))
		writeChain(n, chainSublevels)
		db := n.open("a")
		defer db.Close()

		want := db.mustContent()
		virtual.Sleep(congestionSample)
		require.LessOrEqual(t, int(db.engine.pebble.Metrics().Levels[0].Sublevels), 1)
		require.Equal(t, want, db.mustContent())
	})
}

func TestOnlyLastingCongestionIsAProblem(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		fs := simfs.New(1)
		env, db := envOf(t, fs, "state/a")
		env.Problems = problem.NewList("n")
		var err error
		db.DB, err = Open(env, NewMemory(32<<20))
		require.NoError(t, err)
		defer db.Close()

		listed := func() bool { return len(env.Problems.Own()) > 0 }
		congest := func(d time.Duration) {
			delayCompactions(fs, d)
			for range congestedDepth {
				db.deepen()
			}
		}

		congest(40 * time.Second)
		require.False(t, virtual.Until(2*time.Minute, time.Second, listed))

		for range 2 {
			congest(40 * time.Second)
			virtual.Sleep(43 * time.Second)
		}
		require.True(t, listed(), "brief relief does not count")

		virtual.Sleep(reliefSamples * congestionSample)
		require.False(t, listed())
	})
}

func TestCommitsDoNotWaitForTheManifest(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		fs := simfs.New(1)
		db := node{t, fs, NewMemory(256 << 20)}.open("a")
		defer db.Close()

		// The memtables have room for all that is committed while the first flush waits.
		var syncing atomic.Bool
		resumes := time.Now().Add(time.Minute)
		fs.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, "MANIFEST") {
				syncing.Store(true)
				time.Sleep(time.Until(resumes))
			}
			return nil
		})

		for duringSync := 0; duringSync < 8; {
			require.NoError(t, db.Write(func(w Writer) { w.Set([]byte("k"), make([]byte, minMemtable)) }))
			require.NoError(t, db.Commit([]byte("1")))
			require.True(t, time.Now().Before(resumes), "a commit has waited")

			synctest.Wait()
			if syncing.Load() {
				duringSync++
			}
		}
	})
}
