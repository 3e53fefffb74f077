//go:build integration

package drills

import (
	"bytes"
	"errors"
	"io"
	"path"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/state"
)

var storageDrills = []drill{{
	code: "disk_low", subject: stele.ProblemSubject{Node: "node-0"}, detail: "80 MiB are left, and writes end at 64 MiB",
	cause: func(t *testing.T) (*stele.Node, func()) {
		c := startSimulated(t, 1, func(cfg *stele.Config) { cfg.DiskReserve = 64 << 20 })
		c.Fill(0, 97<<19) // besides the ballast of 32 MiB
		return c.Node(0), func() { c.Fill(0, 1<<30) }
	},
}, {
	code: "disk_full", subject: stele.ProblemSubject{Node: "node-0"},
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 1)
		f.FillDisk(0)
		return f.Node(0), func() { f.FreeDisk(0) }
	},
}, {
	code: "retention_held", subject: topicT, detail: `queue "q" holds partition 0 from offset 0`, longer: time.Hour + time.Minute, skip: longtest.SkipSlow,
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 1)
		f.Create("t", stele.TopicConfig{Retention: stele.Retention{Age: time.Second}})
		require.NoError(t, createWorkQueue(t, f.Node(0), "q").Pause(f.Ctx))
		f.Write("t", 0, feature.Words("a")...)
		return f.Node(0), func() { require.NoError(t, f.Node(0).DeleteQueue(t.Context(), "t", "q")) }
	},
}, {
	code: "cleanup_failing", subject: topicT, detail: "compaction",
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := feature.Start(t, 1)
		f.Create("t", stele.TopicConfig{Compact: true})
		f.Write("t", 0, feature.Keyed("a a")...)
		f.FillDisk(0)
		require.Error(t, f.Node(0).CompactTopic(f.Within(5*time.Second), "t"))
		return f.Node(0), func() { f.FreeDisk(0) }
	},
}, {
	code: "cleanup_failing", subject: stele.ProblemSubject{Node: "node-0", Topic: "_stele.state.m"}, detail: errBroken.Error(),
	cause: func(t *testing.T) (*stele.Node, func()) {
		f, m := feature.Start(t, 1), new(machine)
		m.failsSnapshots.Store(true)
		f.OK(m.open(f, 0).Propose(f.Ctx, make([]byte, 2<<10)))
		return f.Node(0), func() { m.failsSnapshots.Store(false) }
	},
}, {
	code: "snapshot_unreadable", subject: stele.ProblemSubject{Node: "node-0", Topic: "_stele.state.m"}, detail: errBroken.Error(),
	lingers: 10 * time.Minute,
	cause: func(t *testing.T) (*stele.Node, func()) {
		f, m := feature.Start(t, 1), new(machine)
		canary := new(machine).open(f, 0)
		require.NoError(t, canary.Snapshot(f.Ctx))
		m.failsOneRestore.Store(true)
		m.open(f, 0)
		return f.Node(0), func() { require.NoError(t, canary.Close(f.Ctx)) }
	},
}, {
	code: "machine_stopped", subject: stele.ProblemSubject{Node: "node-1", Topic: "_stele.state.m"}, detail: errBroken.Error(),
	cause: func(t *testing.T) (*stele.Node, func()) {
		f := startWithStoppedMachine(t)
		return f.Node(0), func() {
			f.Restart(1)
			require.NoError(t, new(machine).open(f, 1).Read(f.Ctx, func() {}))
		}
	},
}, {
	code: "machine_stopped", subject: stele.ProblemSubject{Node: "node-1", Topic: "_stele.kv.keys"}, detail: syscall.EIO.Error(),
	cause: breakTables, skip: longtest.Skip,
}, {
	code: "data_quarantined", subject: stele.ProblemSubject{Node: "node-1"}, detail: "misnamed",
	cause: func(t *testing.T) (*stele.Node, func()) {
		c := startSimulated(t, 3, nil)
		disk := c.Member(1).FS
		c.Close(1)
		require.NoError(t, disk.MkdirAll(path.Join(testcluster.Dir, "topics", "copied by hand", "0"), 0o755))
		c.Start(1)
		return c.Node(0), func() {
			entries, err := c.Node(1).Quarantine(t.Context())
			require.NoError(t, err)
			require.Len(t, entries, 1)
			_, err = c.Node(1).ReclaimQuarantined(t.Context(), entries[0].Dir)
			require.Error(t, err)
			c.Close(1)
			require.NoError(t, disk.RemoveAll(path.Join(testcluster.Dir, "quarantine", path.Base(entries[0].Dir)))) // as -dir with -yes does
			c.StartAll()
		}
	},
}}

// breakTables makes the tables of one node's stores unreadable. It writes enough for them to be compacted.
func breakTables(t *testing.T) (*stele.Node, func()) {
	c := startSimulated(t, 3, func(cfg *stele.Config) { cfg.MemoryBytes = 128 << 20 })
	store, err := kv.Open(t.Context(), c.Node(0), "keys", kv.Config{})
	require.NoError(t, err)

	disk := c.Member(1).FS
	disk.SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpRead && strings.Contains(op.Path, "/state/") && strings.HasSuffix(op.Path, ".sst") {
			return syscall.EIO
		}
		return nil
	})

	var last kv.Revision
	for range 200 {
		last, err = store.Put(t.Context(), "key", make([]byte, 256<<10))
		require.NoError(t, err, "the other copies serve the store")
	}

	return c.Node(0), func() {
		disk.SetHook(nil)
		c.Close(1)
		c.Start(1)

		store, err := kv.Open(t.Context(), c.Node(1), "keys", kv.Config{})
		require.NoError(t, err)
		entry, err := store.Get(t.Context(), "key")
		require.NoError(t, err)
		require.Equal(t, last, entry.Revision)
	}
}

var errBroken = errors.New("broken by the drill")

// A machine has no state.
type machine struct{ failsCommands, failsSnapshots, failsOneRestore atomic.Bool }

func (m *machine) Apply(state.Entry) (struct{}, error) {
	if m.failsCommands.Load() {
		return struct{}{}, state.Fail(errBroken)
	}
	return struct{}{}, nil
}

func (m *machine) Snapshot() (io.WriterTo, error) {
	if m.failsSnapshots.Load() {
		return nil, errBroken
	}
	return bytes.NewReader(nil), nil
}

func (m *machine) Restore(io.Reader) error {
	if m.failsOneRestore.Swap(false) {
		return errBroken
	}
	return nil
}

func (m *machine) open(f *feature.Fixture, node int) *state.Replica[struct{}] {
	r, err := state.Open(f.Ctx, f.Node(node), "m", m, state.Config{SnapshotBytes: 1 << 10})
	require.NoError(f, err)
	return r
}

// startWithStoppedMachine starts three nodes. The state machine "m" has failed on node 1.
func startWithStoppedMachine(t *testing.T) *feature.Fixture {
	f, m := feature.Start(t, 3), new(machine)
	r := m.open(f, 1)
	m.failsCommands.Store(true)
	_, err := r.Propose(f.Ctx, []byte("a"))
	require.Error(t, err)
	return f
}
