package pebblestore

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// A node opens stores in the directory "state".
type node struct {
	t      *testing.T
	fs     *simfs.FS
	memory *Memory
}

func newNode(t *testing.T, fs *simfs.FS) node { return node{t, fs, NewMemory(32 << 20)} }

func (n node) open(name string) fixture {
	env, f := envOf(n.t, n.fs, "state/"+name)
	var err error
	f.DB, err = Open(env, n.memory)
	require.NoError(n.t, err)
	return f
}

// filled opens a store and commits one key, whose value is the store's name.
func (n node) filled(name string) fixture {
	f := n.open(name)
	f.fill(1, name)
	require.NoError(n.t, f.Commit([]byte("1")))
	return f
}

func contentOf(name string) map[string]string {
	return map[string]string{"k0000": name, string(positionKey): "1"}
}

func (n node) discard(name string) {
	require.NoError(n.t, stores.RemoveDir(n.fs, "state/"+name))
	require.NoError(n.t, n.memory.Discard(n.fs, "state/"+name, zap.NewNop()))
}

func (n node) diskBytes() int {
	usage, err := n.fs.GetDiskUsage("/")
	require.NoError(n.t, err)
	return int(usage.UsedBytes)
}

func TestKeyPrefixFormat(t *testing.T) {
	require.Equal(t, "ba7816bf8f01cfea414140de", fmt.Sprintf("%x", prefixOf("abc")))
}

func TestStoresShareOneDatabaseAndNoKeys(t *testing.T) {
	n := newNode(t, simfs.New(1))
	var databases atomic.Int64
	n.fs.SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpLock {
			databases.Add(1)
		}
		return nil
	})
	var all []fixture
	for i := range 100 {
		all = append(all, n.filled(fmt.Sprint(i)))
	}
	require.EqualValues(t, 1, databases.Load())
	require.LessOrEqual(t, int64(len(all)*all[0].CacheBytes()), n.memory.share(64))

	require.NoError(t, all[1].Restore(bytes.NewReader(all[0].snapshot(func() {}))))
	require.NoError(t, all[1].Commit([]byte("1")))
	require.Equal(t, contentOf("0"), all[1].mustContent())
	_, err := View(all[2].DB, func(r *Reader) (int, error) {
		r.Scan(nil, nil, func(_, _ []byte) bool { panic("a bug of one store") })
		return 0, nil
	})
	require.ErrorContains(t, err, "a bug of one store")
	for _, f := range all {
		require.NoError(t, f.closeWithNode())
	}
	require.Nil(t, n.memory.cache)

	// One directory is removed while the node is down.
	require.NoError(t, n.fs.RemoveAll("state/3"))
	all = []fixture{n.open("0"), n.open("3")}
	n.discard("4")
	all = append(all, n.open("4"), n.open("99"))
	for i, want := range []map[string]string{contentOf("0"), {}, {}, contentOf("99")} {
		require.Equal(t, want, all[i].mustContent())
		require.NoError(t, all[i].Close())
	}
}

// A query that is late must not take the discarded keys of its store for absent ones.
func TestClosedStoreRefusesReads(t *testing.T) {
	n := newNode(t, simfs.New(1))
	stays, leaves := n.filled("stays"), n.filled("leaves")
	require.NoError(t, leaves.Close())
	n.discard("leaves")
	_, err := View(leaves.DB, func(r *Reader) ([]byte, error) { return r.Get([]byte("k0000")), nil })
	require.ErrorIs(t, err, errClosed)
	_, err = leaves.Get([]byte("k0000"))
	require.ErrorIs(t, err, errClosed)
	_, err = leaves.Snapshot()
	require.ErrorIs(t, err, errClosed)
	require.NoError(t, stays.Close())
}

func TestDiscardFreesSpace(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		n := newNode(t, simfs.New(1))
		small, large := n.filled("small"), n.open("large")
		random, value := rand.NewChaCha8([32]byte{}), make([]byte, 64<<10)
		for i := range 128 {
			_, _ = random.Read(value)
			require.NoError(t, large.Write(func(w Writer) { w.Set(fmt.Appendf(nil, "k%04d", i), value) }))
			require.NoError(t, large.Commit([]byte("1")))
		}
		require.NoError(t, large.engine.guard.Run(large.engine.pebble.Flush))
		require.NoError(t, large.Close())
		require.Greater(t, n.diskBytes(), 7<<20)
		n.discard("large")
		time.Sleep(time.Minute)
		require.Less(t, n.diskBytes(), 2<<20)
		require.NoError(t, small.Close())
		n.discard("small")
		require.Zero(t, n.diskBytes())
	})
}

// synctest fails the test if a goroutine of a failed database remains.
func TestFailedDatabaseLeavesNothingBehind(t *testing.T) {
	for _, fault := range []struct {
		kind simfs.OpKind
		file string
	}{{simfs.OpCreate, ".sst"}, {simfs.OpWrite, ".sst"}, {simfs.OpSync, ".sst"}, {simfs.OpWrite, "MANIFEST"}, {simfs.OpRead, ".sst"}} {
		virtual.Test(t, func(t *testing.T) {
			n := newNode(t, simfs.New(1))
			require.NoError(t, n.filled("idle").closeWithNode())
			idle, busy := n.open("idle"), n.open("busy")
			n.fs.SetHook(func(op simfs.Op) error {
				if op.Kind == fault.kind && strings.Contains(op.Path, fault.file) {
					return syscall.EIO
				}
				return nil
			})

			// Writes wait for the failure once level 0 is at its limit and the memtables are full.
			// A flush turns up to three memtables into one sublevel.
			const size = 100 << 10
			limit := 3 * (stoppedDepth + 2) * int(n.memory.memtable()) / size
			for i := 0; busy.engine.guard.Err() == nil; i++ {
				require.Less(t, i, limit, fault)
				_ = busy.Write(func(w Writer) { w.Set([]byte("k"), make([]byte, size)) })
				_ = busy.Commit([]byte("1"))
				if fault.kind != simfs.OpRead { // which fails the database while Pebble holds its mutex
					synctest.Wait()
				}
			}
			require.ErrorIs(t, <-idle.failures, syscall.EIO)
			require.ErrorIs(t, busy.Close(), syscall.EIO)
			n.fs.SetHook(nil)

			// One store opens again before the other has closed.
			busy = n.filled("busy")
			require.ErrorIs(t, idle.Close(), syscall.EIO)
			idle = n.open("idle")
			require.Equal(t, contentOf("idle"), idle.mustContent())
			require.NoError(t, busy.Close())
			require.NoError(t, idle.Close())
			require.Nil(t, n.memory.cache)
			time.Sleep(time.Minute)
		})
	}
}

func TestCommitsWaitForACompactionOrItsFailure(t *testing.T) {
	for _, fault := range []error{nil, syscall.EIO} {
		virtual.Test(t, func(t *testing.T) {
			fs := simfs.New(1)
			db := node{t, fs, NewMemory(8 << 20)}.open("a")
			resumes := time.Now().Add(time.Second)
			fs.SetHook(func(op simfs.Op) error {
				if op.Kind != simfs.OpRead || !strings.HasSuffix(op.Path, ".sst") {
					return nil
				}
				time.Sleep(time.Until(resumes))
				return fault
			})

			var err error
			commits := 0
			for ; commits < 2*stoppedDepth && time.Now().Before(resumes); commits++ {
				synctest.Wait() // for the flush
				require.NoError(t, db.Write(func(w Writer) { w.Set([]byte("k"), make([]byte, minMemtable)) }))
				err = db.Commit([]byte("1"))
			}
			require.ErrorIs(t, db.Close(), fault)
			require.ErrorIs(t, err, fault)
			require.Equal(t, stoppedDepth+1, commits)
			time.Sleep(time.Minute)
		})
	}
}

// A node opens a store again and again while its disk keeps failing.
func TestFailedOpenLeavesNothingBehind(t *testing.T) {
	stored := simfs.New(1)
	require.NoError(t, newNode(t, stored).filled("a").closeWithNode())
	for step, failed := int64(1), true; failed; step++ {
		virtual.Test(t, func(t *testing.T) {
			n := newNode(t, stored.Image(simfs.Kill))
			var steps atomic.Int64
			n.fs.SetHook(func(op simfs.Op) error {
				if op.Seq != 0 && steps.Add(1) >= step {
					return syscall.EIO
				}
				return nil
			})
			env, _ := envOf(t, n.fs, "state/a")
			db, err := Open(env, n.memory)
			if err == nil {
				err = db.Close()
			}
			failed = steps.Load() >= step
			require.NotErrorIs(t, err, stores.ErrDamaged, "step %d", step)
			time.Sleep(time.Minute)
		})
	}
}

// writeOwnDatabase stores keys as earlier releases did.
func writeOwnDatabase(t *testing.T, fs *simfs.FS, dir string, keys int) map[string]string {
	e, err := new(Memory).openEngine(fs, dir, zap.NewNop(), 1<<20)
	require.NoError(t, err)
	content := map[string]string{string(positionKey): "7"}
	for i := range keys {
		content[fmt.Sprint("key-", i)] = strings.Repeat("x", 100<<10)
	}
	for key, value := range content {
		require.NoError(t, e.pebble.Set([]byte(key), []byte(value), pebble.NoSync))
	}
	require.NoError(t, e.close(true))
	return content
}

func TestLargeDatabaseOfAnEarlierReleaseStays(t *testing.T) {
	n := newNode(t, simfs.New(1))
	want := writeOwnDatabase(t, n.fs, "state/old", 2)
	env, f := envOf(t, n.fs, "state/old")
	e, prefix, err := n.memory.attach(env, 1)
	require.NoError(t, err)
	f.DB = &DB{engine: e, prefix: prefix, generation: new(generation)}
	require.Equal(t, want, f.mustContent())
	require.Nil(t, n.memory.shared)
	require.NoError(t, n.memory.release(e, true))
}

func TestSmallDatabaseOfAnEarlierReleaseMoves(t *testing.T) {
	old := simfs.New(1)
	want := writeOwnDatabase(t, old, "state/old", 4)
	// The power fails at each fifth step of the move, and finally not at all.
	for step, crashed := 0, true; crashed; step += 5 {
		n := newNode(t, old.Image(simfs.Kill))
		var steps atomic.Int64
		var image atomic.Pointer[simfs.FS]
		n.fs.SetHook(func(op simfs.Op) error {
			if op.Seq != 0 && steps.Add(1) == int64(step+1) {
				image.Store(n.fs.Image(simfs.Random))
			}
			return nil
		})
		f := n.open("old")
		require.Equal(t, want, f.mustContent())
		files, err := n.fs.List("state/old")
		require.NoError(t, err)
		require.Empty(t, files)
		require.NoError(t, f.Close())
		if crashed = image.Load() != nil; crashed {
			f = newNode(t, image.Load()).open("old")
			require.Equal(t, want, f.mustContent(), "step %d", step)
			require.NoError(t, f.Close())
		}
	}
}
