package topic_test

import (
	"fmt"
	"math"
	"sort"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// stamped is a batch of a partition.
type stamped struct {
	base  storage.Offset
	stamp time.Time
}

// batchesOf returns all batches of a partition, read through a node.
func batchesOf(n *rig.Node, at topic.TopicPartition) (all []stamped, end storage.Offset) {
	t := n.Cluster.T
	t.Helper()
	r, err := n.Topics.NewReader(t.Context(), at, topic.FromEnd())
	require.NoError(t, err)
	end = r.Offset()
	r.Close()
	r, err = n.Topics.NewReader(t.Context(), at, topic.FromStart())
	require.NoError(t, err)
	defer r.Close()
	for r.Offset() < end {
		v, err := r.Fetch(t.Context(), 1<<20)
		require.NoError(t, err)
		for data := v.Bytes(); len(data) > 0; {
			var b topic.Batch
			b, data, err = topic.ReadBatch(data)
			require.NoError(t, err)
			all = append(all, stamped{b.BaseOffset(), time.UnixMilli(b.Stamp())})
		}
	}
	return all, end
}

// FromTime gives the same offset on every node, across leaders with different clocks and a
// restart.
//
// Property: P1, P8
func TestReadersBeginAtATime(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 4, 1)
		c.Config = func(cfg *topic.Config) {
			late := &rig.LateClock{Clock: clock.System()}
			late.By.Store(int64(cfg.Node%3) * int64(40*time.Second))
			cfg.Clock = late
		}
		c.StartAll()
		made, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Replicas: 3})
		require.NoError(t, err)
		where := rig.At("orders", 0)
		outside := c.Outside(made.Partitions[0])
		begun := func(n *rig.Node, when time.Time) storage.Offset {
			r, err := n.Topics.NewReader(t.Context(), where, topic.FromTime(when))
			require.NoError(t, err)
			defer r.Close()
			return r.Offset()
		}
		require.Zero(t, begun(outside, time.Time{}), "an empty partition")
		require.Zero(t, begun(outside, time.Now().Add(time.Hour)))

		p := rig.NewProducer(t, outside, topic.ProducerConfig{MaxBatchBytes: 1 << 10})
		leaders := map[raftlog.NodeID]bool{}
		for round := range 12 {
			for i := range 20 {
				records := make([]topic.Record, 1+i%4)
				for j := range records {
					records[j] = rig.Record(fmt.Sprint(round, " ", i))
				}
				_, err := p.ProduceTo(t.Context(), "orders", 0, records...)
				require.NoError(t, err)
				rig.Pass(time.Duration(i*37) * time.Millisecond)
			}
			lead := c.Leader("orders", 0)
			leaders[lead.ID] = true
			require.NoError(t, lead.Host.Close(t.Context()))
			c.Crash(lead.ID, simfs.Strict)
			c.Start(lead.ID)
		}
		require.Greater(t, len(leaders), 1)
		// This follower misses acknowledged records.
		cut := c.Follower(made.Partitions[0], c.Leader("orders", 0))
		rig.Settle(t, "readable", func() bool { s := cut.Topics.Status(); return len(s) == 1 && s[0].Readable })
		c.Isolate(cut.ID, true)
		_, err = p.ProduceTo(t.Context(), "orders", 0, rig.Record("behind"))
		require.NoError(t, err)
		newest, end := batchesOf(outside, where)
		opened := make(chan storage.Offset, 1)
		go func() { opened <- begun(cut, newest[len(newest)-1].stamp.Add(time.Millisecond)) }()
		rig.Pass(500 * time.Millisecond)
		c.Isolate(cut.ID, false)
		require.Equal(t, end, <-opened)

		all, end := batchesOf(outside, where)
		require.Greater(t, len(all), 200)
		require.True(t, sort.SliceIsSorted(all, func(i, j int) bool { return all[i].stamp.Before(all[j].stamp) }))
		for _, n := range c.Running() {
			for i := 0; i < len(all); i += 7 {
				for _, when := range []time.Time{all[i].stamp, all[i].stamp.Add(-time.Microsecond), all[i].stamp.Add(time.Microsecond)} {
					want := end
					if k := sort.Search(len(all), func(k int) bool { return !all[k].stamp.Before(when) }); k < len(all) {
						want = all[k].base
					}
					require.Equal(t, want, begun(n, when), "%v of batch %d at node %v", when, i, n.ID)
				}
			}
			require.Zero(t, begun(n, time.Unix(0, 0)))
			require.Equal(t, end, begun(n, time.Now().Add(time.Hour)))
			require.Equal(t, end, begun(n, time.Unix(math.MaxInt64, 0)), "its milliseconds overflow")
			require.Zero(t, begun(n, time.Unix(-1e16, 0)))
		}
		r, err := outside.Topics.NewReader(t.Context(), where, topic.FromTime(all[100].stamp))
		require.NoError(t, err)
		defer r.Close()
		for got, err := range r.Records(t.Context()) {
			require.NoError(t, err)
			require.LessOrEqual(t, got.Offset, all[100].base)
			break
		}
	})
}

// A search by time reads a few frames, and hardly more in a log four times as long. Opening
// reads nothing.
//
// Property: S10
func TestASearchForATimeReadsLittle(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 1, 1)
		c.Create("orders", 1)
		var read atomic.Int64
		counts := func(op simfs.Op) error {
			if op.Kind == simfs.OpRead {
				read.Add(op.Length)
			}
			return nil
		}
		searched := func(batches int) (most, whole int64) {
			p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
			for range batches {
				_, err := p.Produce(t.Context(), "orders", topic.Record{Value: make([]byte, 5000)})
				require.NoError(t, err)
				rig.Pass(time.Second)
			}
			c.Crash(1, simfs.Strict)
			n := c.Start(1)
			rig.Settle(t, "readable", func() bool { s := n.Topics.Status(); return len(s) == 1 && s[0].Readable })
			c.Disks[1].SetHook(counts)
			defer c.Disks[1].SetHook(nil)
			all, _ := batchesOf(n, rig.At("orders", 0))
			whole = read.Swap(0)
			for _, i := range []int{len(all) / 7, len(all) / 3, len(all) - 10} {
				r, err := n.Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromTime(all[i].stamp))
				require.NoError(t, err)
				require.Equal(t, all[i].base, r.Offset())
				r.Close()
				most = max(most, read.Swap(0))
			}
			t.Logf("read %d bytes to search a log of %d", most, whole)
			return most, whole
		}
		few, _ := searched(750)
		many, whole := searched(2250) // 3,000 by now
		require.Less(t, many, whole/8)
		require.Positive(t, few)
		require.Less(t, many, few*3/2)
	})
}
