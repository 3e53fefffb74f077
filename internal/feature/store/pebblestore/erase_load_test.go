package pebblestore

import (
	"context"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/storage"
)

const testStep = 5 * time.Minute

// A slowCompactionFS delays each table that a compaction writes, but not those of flushes.
type slowCompactionFS struct {
	storage.FS
	tableTime time.Duration
}

func (fs slowCompactionFS) Create(name string, category vfs.DiskWriteCategory) (vfs.File, error) {
	if category == "pebble-compaction" {
		time.Sleep(fs.tableTime)
	}
	return fs.FS.Create(name, category)
}

// An erasingNode has one store, whose compactions are slow.
type erasingNode struct {
	fixture
	fs       storage.FS
	memory   *Memory
	problems *problem.List
	random   *rand.ChaCha8
}

func newErasingNode(t *testing.T, tableTime time.Duration) *erasingNode {
	env, f := envOf(t, simfs.New(1), "state/s")
	env.FS = slowCompactionFS{env.FS, tableTime}
	n := &erasingNode{
		fixture:  f,
		fs:       env.FS,
		memory:   NewMemory(8 << 20),
		problems: problem.NewList("n"),
		random:   rand.NewChaCha8([32]byte{}),
	}

	var err error
	n.DB, err = Open(env, n.memory)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, n.Close()) })
	return n
}

// erase runs erasure until the result is called.
func (n *erasingNode) erase() (stop func()) {
	life, end := context.WithCancel(n.t.Context())
	env := ext.Env{
		Life:        life,
		Clock:       clock.System(),
		Problems:    n.problems,
		ErasureStep: testStep,
	}

	var running sync.WaitGroup
	running.Go(func() { n.memory.Erase(env, n.fs, "state") })
	return func() {
		end()
		running.Wait()
	}
}

func (n *erasingNode) isLate() bool { return len(n.problems.Own()) > 0 }

// A loadResult describes a period of writes.
type loadResult struct {
	commits int
	refused int  // intervals in which the store was congested
	late    bool // erasure was listed as late at some time
}

// load offers 64 KiB of random keys at an interval, and obeys congestion as the stores' writers do.
func (n *erasingNode) load(d, interval time.Duration) (result loadResult) {
	for end := time.Now().Add(d); time.Now().Before(end); virtual.Sleep(interval) {
		result.late = result.late || n.isLate()

		congested, err := n.Congested()
		require.NoError(n.t, err)
		if congested {
			result.refused++
			continue
		}

		began := time.Now()
		require.NoError(n.t, n.Write(func(w Writer) {
			for range 16 {
				entry := make([]byte, 4<<10)
				_, _ = n.random.Read(entry)
				w.Set([]byte{'k', entry[0], entry[1] % 16}, entry)
			}
		}))
		require.NoError(n.t, n.Commit([]byte("1")))
		require.Zero(n.t, time.Since(began), "a commit has waited")
		result.commits++
	}
	return result
}

// Pebble starts a requested compaction only when none of its own is due.
func TestRewriteBehindSaturatingWritesIsListed(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		n := newErasingNode(t, 15*time.Second)
		n.load(testStep, time.Second/4)

		began := time.Now()
		defer n.erase()()
		early := n.load(2*testStep, time.Second/4)
		require.False(t, early.late)
		overdue := n.load(testStep, time.Second/4)
		require.True(t, n.engine.rewritten().Before(began), "the load must starve the rewrite")
		require.True(t, n.isLate())
		require.Greater(t, overdue.commits, early.commits/4, "writes keep at least half of their rate")

		// The advice works.
		require.Contains(t, n.problems.Own()[0].Detail, "write less")
		require.True(t, virtual.Until(4*testStep, time.Second, func() bool { return !n.isLate() }))
		require.True(t, n.engine.rewritten().After(began))
	})
}

func TestRestartsDoNotHideALateRewrite(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		n := newErasingNode(t, 4*testStep)
		n.load(time.Second, time.Second)

		for _, want := range []bool{false, false, true} {
			stop := n.erase()
			virtual.Sleep(testStep)
			late := n.isLate()
			stop()
			require.Equal(t, want, late)
		}
	})
}

func TestRewriteBesideOrdinaryWritesDelaysNothing(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		n := newErasingNode(t, 15*time.Second)
		defer n.erase()()

		result := n.load(5*testStep, 20*time.Second)
		require.Zero(t, result.refused)
		require.False(t, result.late)
		require.Less(t, time.Since(n.engine.rewritten()), 2*testStep)
	})
}
