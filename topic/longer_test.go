package topic_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A moved replica with committed entries that its group lacks is flushed and held in
// quarantine. Neither garbage collection nor the topic's deletion removes it.
//
// Property: M5, S5
func TestALongerCopyIsHeld(t *testing.T) {
	longtest.Skip(t)
	virtual.Test(t, func(t *testing.T) {
		c, checked := startReclaiming(t, 4, 66, nil)
		made := c.Create("orders", 1)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		var want []string
		for i := range 5 {
			want = append(want, fmt.Sprint(i))
			_, err := p.ProduceTo(t.Context(), "orders", 0, rig.Record(want[i]))
			require.NoError(t, err)
		}
		require.NoError(t, p.Close(t.Context()))
		before := c.Partition("orders", 0)
		from, to := before.Replicas[2].Node, c.Off("orders", 0)
		old := before.Replicas[2].Replica
		rig.Settle(t, "it has all", func() bool {
			g := c.Node(from).Group(made.Incarnation, 0)
			return g != nil && g.Log().NextOffset() == 5
		})
		c.Crash(from, simfs.Kill)
		require.NoError(t, c.Running()[0].Topics.MoveReplica(t.Context(), rig.At("orders", 0), from, to))
		c.Moved("orders", 0)

		// Records that the others acknowledged and then lost. Only this node's journal has
		// them.
		var lost []string
		fs := c.Disks[from]
		s, err := storage.Open(storage.Config{FS: fs, Dir: "data", Name: fmt.Sprint("node-", from), Cluster: "test", JournalFileSize: 256 << 10, SegmentSize: 256 << 10})
		require.NoError(t, err)
		for _, st := range s.Replicas() {
			if st.Replica != old {
				continue
			}
			last := st.Log.LastIndex + storage.Index(len(st.Tail))
			f := storage.Frame{Kind: storage.FrameAppend, Group: st.Group, Replica: old, Hard: st.Hard}
			var b batch.Builder
			for i := range storage.Index(100) {
				b.Reset(time.Now())
				lost = append(lost, fmt.Sprint("lost ", i))
				r := rig.Record(lost[i])
				b.Append(&r)
				batch := b.Build(batch.Info{Incarnation: made.Incarnation})
				f.Entries = append(f.Entries, storage.Entry{Index: last + 1 + i, Term: st.Hard.Term, Data: batch})
			}
			f.Hard.Commit = last + 100
			require.NoError(t, s.WriteRound([]storage.Frame{f}))
		}
		require.NoError(t, s.Close())
		var failed atomic.Int32
		fs.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, fmt.Sprintf("/0.%d/", old)) {
				failed.Add(1)
				return errors.New("the disk says no")
			}
			return nil
		})
		c.Start(from)
		rig.Settle(t, "it was to be written out", func() bool { return failed.Load() > 0 })
		rig.Pass(time.Minute)
		require.True(t, slices.ContainsFunc(c.Node(from).Host.Replicas(), func(st storage.ReplicaState) bool {
			return st.Replica == old && st.Status == storage.ReplicaLive
		}), "the journal keeps it while syncs fail")
		// A retried sync would succeed without the bytes, which the power loss would show.
		fs.SetHook(nil)
		rig.Pass(5 * time.Minute)
		require.False(t, keepsLive(c.Node(from), old), "it is rebuilt from the journal and set aside")
		c.Crash(from, simfs.Strict)
		c.Start(from)
		held := func() []storage.QuarantinedDir {
			all, err := c.Node(from).Store.Quarantined()
			require.NoError(t, err)
			return all
		}
		rig.Settle(t, "it is in quarantine", func() bool { return len(held()) == 1 })
		d := held()[0]
		require.Equal(t, storage.ReasonLonger, d.Reason.Kind)
		require.True(t, d.Held())
		id, ok := d.Replica()
		require.True(t, ok)
		require.Equal(t, old, id)
		var longer *topic.LongerCopyError
		_, refused := checked.events()
		require.NotEmpty(t, refused)
		require.ErrorAs(t, refused[len(refused)-1].Err, &longer)
		rig.OneOutcome(t, longer)
		require.Equal(t, old, longer.Replica)
		require.Contains(t, d.Reason.Text, longer.Error())
		files := contents(t, c.Disks[from], "data/"+d.Dir)
		records, err := readQuarantined(c.Node(from), topic.QuarantineSource{Dir: d.Dir})
		require.NoError(t, err)
		require.Len(t, records, len(want)+len(lost))
		for i, v := range append(slices.Clone(want), lost...) {
			require.Equal(t, v, string(records[i].Value))
		}

		for _, kind := range []simfs.Survival{simfs.Strict, simfs.Kill} { // nor does a restart remove it
			rig.Pass(11 * time.Minute)
			require.Equal(t, files, contents(t, c.Disks[from], "data/"+d.Dir))
			require.Empty(t, replicaDir(c.Node(from), old))
			c.Crash(from, kind)
			c.Start(from)
		}
		require.Equal(t, want, c.Node(from).Dump("orders", 0), "from the others")
		require.NoError(t, c.Node(1).Topics.DeleteTopic(t.Context(), "orders"))
		for _, n := range c.Running() {
			rig.Settle(t, "reclaimed", func() bool {
				dirs, aside := quarantinedOn(n)
				return aside == 0 && (len(dirs) == 0 || n.ID == from && len(dirs) == 1)
			})
		}
		rig.Pass(11 * time.Minute)
		require.Equal(t, files, contents(t, c.Disks[from], "data/"+d.Dir))
	})
}

// A group compares a removed replica's commit index and last term with its own log.
//
// Property: M5
func TestACopyIsComparedWithItsGroup(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := startReclaiming(t, 3, 67, nil)
		made := c.Create("orders", 1)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		for range 5 {
			_, err := p.ProduceTo(t.Context(), "orders", 0, rig.Record("x"))
			require.NoError(t, err)
		}
		g := made.Partitions[0].Group
		log := c.Leader("orders", 0).Group(made.Incarnation, 0).Log()
		end := log.Position()
		for _, n := range c.Running() {
			ask := func(last storage.Index, term storage.Term, commit storage.Index) error {
				return n.Topics.HasLeftWith(t.Context(), made.Incarnation, g, last, term, commit)
			}
			require.NoError(t, ask(0, 0, 0), "it never had any")
			require.NoError(t, ask(0, 0, end.LastIndex), "committed, and not applied")
			require.NoError(t, ask(end.LastIndex, end.LastTerm, end.LastIndex))
			require.NoError(t, ask(1, 1, 1), "where it began")
			for what, err := range map[string]error{
				"more than the group has": ask(end.LastIndex+1, end.LastTerm, end.LastIndex+1),
				"more is committed":       ask(end.LastIndex, end.LastTerm, end.LastIndex+1),
				"another entry":           ask(end.LastIndex, end.LastTerm+1, end.LastIndex),
				"another entry before":    ask(end.LastIndex-1, end.LastTerm+1, end.LastIndex),
			} {
				var longer *topic.LongerCopyError
				require.ErrorAs(t, err, &longer, what)
				require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err), what)
				require.False(t, errors.Is(err, raftlog.ErrRefused), what)
			}
		}
	})
}
