package topic_test

import (
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// foreignTopicDir creates, on a separate disk, a directory for a topic with different logs for
// a node's replicas.
func foreignTopicDir(t *testing.T, of metastore.Topic, name string, inc storage.Incarnation, id raftlog.NodeID) *simfs.FS {
	fs := simfs.New(77)
	s, err := storage.Open(storage.Config{FS: fs, Dir: "data", Name: "x", Cluster: "other", JournalFileSize: 256 << 10, SegmentSize: 16 << 10})
	require.NoError(t, err)
	dir, err := s.CreateTopicDir(name, inc)
	require.NoError(t, err)
	for _, p := range of.Partitions {
		for _, at := range p.Replicas {
			if at.Node != id {
				continue
			}
			l, err := s.OpenLog(storage.ReplicaState{Group: p.Group, Replica: at.Replica, Status: storage.ReplicaLive,
				Dir: storage.ReplicaDir(dir, p.Index, at.Replica),
				Log: storage.LogPosition{StartIndex: 1, StartTerm: 1, LastIndex: 1, LastTerm: 1}})
			require.NoError(t, err)
			for i := range storage.Index(200) {
				require.NoError(t, l.Append([]storage.LogEntry{{Entry: storage.Entry{Index: i + 2, Term: 1, Data: make([]byte, 900)},
					Verdict: storage.VerdictData, Count: 1, BaseOffset: storage.Offset(i)}}))
			}
			require.NoError(t, l.Close())
		}
	}
	require.NoError(t, s.Close())
	return fs
}

func dirOf(t metastore.Topic) string { return fmt.Sprintf("data/topics/%s@%v", t.Name, t.Incarnation) }

// contents returns the bytes of all files below a directory.
func contents(t *testing.T, fs storage.FS, dir string) map[string]string {
	all := map[string]string{}
	names, err := fs.List(dir)
	require.NoError(t, err)
	for _, name := range names {
		path := fs.PathJoin(dir, name)
		info, err := fs.Stat(path)
		require.NoError(t, err)
		if info.IsDir() {
			for below, b := range contents(t, fs, path) {
				all[name+"/"+below] = b
			}
			continue
		}
		f, err := fs.Open(path)
		require.NoError(t, err)
		b, err := io.ReadAll(f)
		require.NoError(t, err)
		require.NoError(t, f.Close())
		all[name] = string(b)
	}
	return all
}

// A topic's directory is swapped for another cluster's or another topic's, or its marker is
// wrong, missing or corrupt, on a stopped node or under open replicas. None of its records are
// served. It moves to quarantine unchanged, and the replicas copy the others' logs and
// converge, even under writes.
//
// Property: I3
func TestForeignDirectoryIsReplaced(t *testing.T) {
	longtest.Skip(t)
	type swap struct {
		kinds map[string]storage.ReasonKind // by the topic's name
		do    func(t *testing.T, fs *simfs.FS, orders, bills metastore.Topic)
	}
	replaceBy := func(name string, inc func(metastore.Topic) storage.Incarnation) func(*testing.T, *simfs.FS, metastore.Topic, metastore.Topic) {
		return func(t *testing.T, fs *simfs.FS, orders, _ metastore.Topic) {
			other := foreignTopicDir(t, orders, name, inc(orders), 2)
			require.NoError(t, fs.Rename(dirOf(orders), "data/elsewhere"))
			from := fmt.Sprintf("data/topics/%s@%v", name, inc(orders))
			_, err := vfs.Clone(other, fs, from, dirOf(orders))
			require.NoError(t, err)
			require.NoError(t, fs.RemoveAll("data/elsewhere"))
		}
	}
	only := func(k storage.ReasonKind) map[string]storage.ReasonKind {
		return map[string]storage.ReasonKind{"orders": k}
	}
	for name, s := range map[string]swap{
		"a copy of another cluster's": {only(storage.ReasonForeign),
			replaceBy("orders", func(metastore.Topic) storage.Incarnation { return storage.Incarnation{0xab} })},
		"a marker of another name": {only(storage.ReasonForeign),
			replaceBy("invoices", func(t metastore.Topic) storage.Incarnation { return t.Incarnation })},
		"two that changed places": {map[string]storage.ReasonKind{"orders": storage.ReasonForeign, "bills": storage.ReasonForeign},
			func(t *testing.T, fs *simfs.FS, orders, bills metastore.Topic) {
				require.NoError(t, fs.Rename(dirOf(orders), "data/elsewhere"))
				require.NoError(t, fs.Rename(dirOf(bills), dirOf(orders)))
				require.NoError(t, fs.Rename("data/elsewhere", dirOf(bills)))
			}},
		"without a marker": {only(storage.ReasonUnmarked), func(t *testing.T, fs *simfs.FS, orders, _ metastore.Topic) {
			require.NoError(t, fs.Remove(dirOf(orders)+"/INCARNATION"))
		}},
		"with a damaged marker": {only(storage.ReasonDamaged), func(t *testing.T, fs *simfs.FS, orders, _ metastore.Topic) {
			require.NoError(t, fs.Flip(dirOf(orders)+"/INCARNATION", 30, 2))
		}},
	} {
		for _, open := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, open %v", name, open), func(t *testing.T) {
				virtual.Test(t, func(t *testing.T) { replaced(t, s.kinds, s.do, open) })
			})
		}
	}
}

func replaced(t *testing.T, kinds map[string]storage.ReasonKind, do func(*testing.T, *simfs.FS, metastore.Topic, metastore.Topic), open bool) {
	c := rig.New(t, 3, 5)
	c.Segment = 16 << 10
	c.Config = func(cfg *topic.Config) { cfg.NoBalance, cfg.NoHandBack = true, true }
	c.StartAll()
	orders, bills := c.Create("orders", 2), c.Create("bills", 1)
	want := map[topic.TopicPartition][]string{}
	produce := func(n int) {
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		for i := range n {
			for _, to := range []topic.TopicPartition{rig.At("orders", 0), rig.At("orders", 1), rig.At("bills", 0)} {
				value := fmt.Sprintf("%v %d %s", to, len(want[to]), strings.Repeat("x", 900))
				_, err := p.ProduceTo(t.Context(), to.Topic, to.Partition, rig.Record(value))
				require.NoError(t, err, "%d", i)
				want[to] = append(want[to], value)
			}
		}
		require.NoError(t, p.Close(t.Context()))
	}
	produce(60)
	opened := func(n *rig.Node) bool {
		for _, tp := range []metastore.Topic{orders, bills} {
			for i := range tp.Partitions {
				g := n.Group(tp.Incarnation, uint32(i))
				if g == nil || g.Log().NextOffset() < storage.Offset(len(want[rig.At(tp.Name, uint32(i))])) {
					return false
				}
			}
		}
		return true
	}
	rig.Settle(t, "all have all", func() bool { return opened(c.Node(1)) && opened(c.Node(2)) && opened(c.Node(3)) })
	for id := raftlog.NodeID(1); id <= 3; id++ { // checkpoint
		_ = c.Node(id).Host.Close(t.Context())
		c.Crash(id, simfs.Kill)
	}
	for _, id := range []raftlog.NodeID{1, 3} {
		c.Start(id)
	}
	found := map[string]map[string]string{}
	swap := func() {
		do(t, c.Disks[2], orders, bills)
		for _, tp := range []metastore.Topic{orders, bills} {
			found[tp.Name] = contents(t, c.Disks[2], dirOf(tp))
		}
	}
	if open {
		rig.Settle(t, "it is open", func() bool { return c.Node(2) != nil && opened(c.Node(2)) || c.Node(2) == nil && c.Start(2) == nil })
	}
	swap()
	if !open {
		c.Start(2)
		produce(5) // otherwise the copy has nothing beyond the journal
	}
	show := func(n *rig.Node) {
		for to, values := range want {
			require.Equal(t, values, n.Dump(to.Topic, to.Partition), "%v", to)
		}
	}
	show(c.Node(2))
	rig.Pass(2 * time.Minute) // verification reads the rest
	rig.Settle(t, "replaced", func() bool {
		all, err := c.Node(2).Store.Quarantined()
		require.NoError(t, err)
		return len(all) == len(kinds) && opened(c.Node(2))
	})
	produce(5)
	rig.Settle(t, "all have all again", func() bool { return opened(c.Node(1)) && opened(c.Node(2)) && opened(c.Node(3)) })
	show(c.Node(2))
	one := c.ReadFiles(1, c.Segments(1))
	require.Equal(t, one, c.ReadFiles(3, c.Segments(3)))
	require.Equal(t, one, c.ReadFiles(2, c.Segments(2)))

	all, err := c.Node(2).Store.Quarantined()
	require.NoError(t, err)
	for _, d := range all {
		name, _, _ := strings.Cut(d.From, "@")
		require.Equal(t, kinds[name], d.Reason.Kind, d.Dir)
		require.True(t, d.Reason.Kind.HeldForPerson())
		require.False(t, d.Reason.At.IsZero())
		have := contents(t, c.Disks[2], "data/"+d.Dir)
		delete(have, "REASON")
		require.Equal(t, found[name], have, "as it was found")
	}
	// The replica counts toward the quorum again.
	c.Crash(3, simfs.Strict)
	produce(5)
	show(c.Node(2))
}
