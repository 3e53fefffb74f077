package topic_test

import (
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// newRetaining starts a cluster that supports retention, with the given clock errors.
func newRetaining(t *testing.T, n int, seed uint64, off map[raftlog.NodeID]time.Duration) *rig.Cluster {
	c := rig.StartForMoves(t, n, seed, func(cfg *topic.Config) { cfg.Clock = skewedClock{clock.System(), off[cfg.Node]} })
	c.WaitCaughtUp()
	return c
}

// skewedClock is a clock with an offset.
type skewedClock struct {
	clock.Clock
	by time.Duration
}

func (c skewedClock) Now() time.Time { return c.Clock.Now().Add(c.by) }

// startsOf returns the first offset of each replica of orders/0.
func startsOf(c *rig.Cluster, top metastore.Topic) (all map[raftlog.NodeID]storage.LogStart) {
	all = map[raftlog.NodeID]storage.LogStart{}
	for _, id := range c.On("orders", 0) {
		if n := c.Node(id); n != nil && n.Group(top.Incarnation, 0) != nil {
			all[id] = n.Group(top.Incarnation, 0).Log().Start()
		}
	}
	return all
}

// awaitStart waits until all replicas of orders/0 have the same start, at or above least.
func awaitStart(c *rig.Cluster, top metastore.Topic, least storage.Offset) (same storage.LogStart) {
	c.T.Helper()
	rig.Settle(c.T, "all begin alike", func() bool {
		all := startsOf(c, top)
		if len(all) < 3 {
			return false
		}
		for _, s := range all {
			same = s
		}
		for _, s := range all {
			if s != same || s.Offset < least {
				return false
			}
		}
		return true
	})
	return same
}

// statusOf returns the status of a node's replica of orders/0.
func statusOf(n *rig.Node) topic.PartitionStatus {
	for _, s := range n.Topics.Status() {
		if s.Topic == "orders" {
			return s
		}
	}
	return topic.PartitionStatus{}
}

// bytesOf is the size of the files of a node's replicas of a topic.
func bytesOf(c *rig.Cluster, id raftlog.NodeID, top metastore.Topic) (size int64) {
	for _, p := range c.Files(id, ".seg") {
		if info, err := c.Disks[id].Stat(p); err == nil && strings.HasPrefix(p, "data/topics/"+top.Name+"@"+top.Incarnation.String()) {
			size += info.Size()
		}
	}
	return size
}

// A partition retains half a megabyte under load. One follower falls behind the start, another
// and the leader lose power, and a replica moves. All end with the same start, earlier reads
// fail, and removed batches are still deduplicated. No disk keeps excess data.
//
// Property: S9, P1, P2, P4, R9, R24, X1
func TestRetentionByBytesUnderLoad(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		c := newRetaining(t, 4, 1, nil)
		const keep, segment = 512 << 10, 256 << 10
		top, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Retention: metastore.Retention{Bytes: keep}})
		require.NoError(t, err)
		leader := c.Leader("orders", 0)
		send := func(n *rig.Node) (storage.Offset, error) {
			info := batch.Info{Incarnation: top.Incarnation, Producer: topic.ProducerBatch{ID: 77, First: 0}}
			response, err := n.Topics.HandleCall(t.Context(), 99, "topic.produce", topic.EncodeProduce(top.Incarnation, 0, rig.Encode(info, time.Now(), rig.Record("once"))))
			require.NoError(t, err)
			return topic.DecodeProduced(response)
		}
		first, err := send(leader)
		require.NoError(t, err)
		var followers []raftlog.NodeID
		for _, id := range c.On("orders", 0) {
			if id != leader.ID {
				followers = append(followers, id)
			}
		}
		reader, err := c.Node(c.Off("orders", 0)).Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromStart())
		require.NoError(t, err)
		defer reader.Close()

		lost, fourth := followers[0], c.Off("orders", 0)
		c.Isolate(lost, true)
		load := c.Node(fourth).ProduceEvery(t, 20*time.Millisecond, "orders", 0, 16_000)
		rig.Settle(t, "the leader begins later", func() bool { return statusOf(leader).Start > 0 })
		gone := statusOf(leader).Start
		_, err = reader.Fetch(t.Context(), 1000)
		var out *topic.OutOfRangeError
		require.ErrorAs(t, err, &out, "it had not begun to read")
		require.Equal(t, "orders", out.Topic)
		require.GreaterOrEqual(t, out.Start, gone)
		require.Equal(t, raftlog.OutcomeRefused, raftlog.OutcomeOf(err))
		c.Isolate(lost, false)
		rig.Settle(t, "the one that lacks what is gone is filled", func() bool { return c.Node(lost).Topics.Stats().Fills > 0 })

		c.Crash(followers[1], simfs.Strict)
		rig.Pass(time.Second)
		c.Start(followers[1])
		rig.Pass(2 * time.Second)
		c.Crash(leader.ID, simfs.Random)
		c.Leader("orders", 0)
		rig.Pass(2 * time.Second)
		c.Start(leader.ID)
		require.NoError(t, c.Node(fourth).Topics.MoveReplica(t.Context(), rig.At("orders", 0), followers[1], fourth))
		c.Moved("orders", 0)
		rig.Pass(11 * time.Second)
		want := load.End(t)
		c.AwaitConf(t, top, 0)
		rig.Pass(11 * time.Second) // retention runs

		start := awaitStart(c, top, gone+1)
		for _, id := range c.On("orders", 0) {
			requireFrom(t, c.Node(id), top, start.Offset, want)
			status := statusOf(c.Node(id))
			require.Equal(t, start.Offset, status.Start)
			require.GreaterOrEqual(t, status.LogBytes, int64(keep))
			require.Less(t, status.LogBytes, int64(keep+segment))
			r, err := c.Node(id).Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromStart())
			require.NoError(t, err)
			require.Equal(t, start.Offset, r.Offset())
			r.Close()
			_, err = c.Node(id).Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromOffset(start.Offset-1))
			require.ErrorAs(t, err, &out)
			require.Equal(t, start.Offset, out.Start)
		}
		again, err := send(c.Leader("orders", 0))
		require.NoError(t, err)
		require.Equal(t, first, again, "a batch that is gone is known")
		require.Positive(t, c.Leader("orders", 0).Topics.Stats().Removed)

		rig.Pass(160 * time.Second) // without load, only a requested checkpoint frees the trimmed files
		for _, id := range c.On("orders", 0) {
			require.Zero(t, c.Node(id).Store.TrimmedBytes())
			require.Less(t, bytesOf(c, id, top), int64(keep+segment))
		}
		var ids []raftlog.NodeID
		for _, n := range c.Running() {
			ids = append(ids, n.ID)
		}
		c.CrashAll(simfs.Strict, ids...)
		c.StartAll()
		require.Equal(t, start, awaitStart(c, top, start.Offset))
		for _, id := range c.On("orders", 0) {
			requireFrom(t, c.Node(id), top, start.Offset, want)
		}
		again, err = send(c.Leader("orders", 0))
		require.NoError(t, err)
		require.Equal(t, first, again, "after a restart too")
	})
}

// A log copy is interrupted, and resumes after the senders have trimmed part of what it had
// received. It ends with their start.
//
// Property: S9, R24
func TestLogCopyResumesAfterTrim(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.StartForMoves(t, 4, 3, func(cfg *topic.Config) { cfg.FillBytesPerSecond = 1 << 20 })
		c.WaitCaughtUp()
		top, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
		require.NoError(t, err)
		load := c.Node(2).ProduceEvery(t, 5*time.Millisecond, "orders", 0, 40_000)
		rig.Pass(500 * time.Millisecond)
		want := load.End(t)
		c.Leader("orders", 0)
		to := c.Off("orders", 0)
		var got atomic.Int64
		reached, removed := make(chan struct{}), make(chan struct{})
		c.OnFlow(func(_, _ raftlog.NodeID, b []byte) error {
			n := got.Add(int64(len(b)))
			if n >= 1_500_000 && n-int64(len(b)) < 1_500_000 {
				close(reached)
				<-removed
				return errors.New("the stream broke")
			}
			return nil
		})
		require.NoError(t, c.Node(to).Topics.MoveReplica(t.Context(), rig.At("orders", 0), c.On("orders", 0)[2], to))
		<-reached
		size := int64(len(want)) * 40_000
		_, err = c.Node(1).Topics.SetRetention(t.Context(), "orders", metastore.Retention{Bytes: size - 700_000})
		require.NoError(t, err)
		start := storage.LogStart{}
		rig.Settle(t, "the others begin later", func() bool {
			same := 0
			for id, s := range startsOf(c, top) {
				if id != to && s.Offset > 0 && (start == storage.LogStart{} || s == start) {
					start, same = s, same+1
				}
			}
			return same == 3
		})
		close(removed)
		c.Moved("orders", 0)
		c.AwaitConf(t, top, 0)
		require.Equal(t, start, awaitStart(c, top, 1))
		requireFrom(t, c.Node(to), top, start.Offset, want)
		require.EqualValues(t, 1, c.Node(to).Topics.Stats().Fills)
		require.Less(t, got.Load(), size*3/2, "nothing came twice")
		c.Crash(to, simfs.Strict)
		c.Start(to)
		require.Equal(t, start, awaitStart(c, top, 1))
		requireFrom(t, c.Node(to), top, start.Offset, want)
	})
}

// Retention.Age is 90 s. A leader whose clock is an hour ahead removes nothing early, and retention
// goes on under the next leader.
//
// Property: S9, P8
func TestRetentionByAgeIgnoresAWrongClock(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		off := map[raftlog.NodeID]time.Duration{}
		c := newRetaining(t, 3, 2, off)
		const age = 90 * time.Second
		top, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
		require.NoError(t, err)
		sound := c.Leader("orders", 0)
		ahead := c.On("orders", 0)[0]
		if ahead == sound.ID {
			ahead = c.On("orders", 0)[1]
		}
		c.Crash(ahead, simfs.Kill)
		off[ahead] = time.Hour
		c.Start(ahead)
		// It may have led the metadata, which a new producer needs.
		require.NoError(t, sound.Meta.Barrier(t.Context()))
		began := time.Now()
		load := sound.ProduceSteadily(t, "orders", 0, 8000)
		rig.Pass(time.Second)
		want := load.End(t)

		changed, err := c.Node(1).Topics.SetRetention(t.Context(), "orders", metastore.Retention{Age: age})
		require.NoError(t, err)
		require.Equal(t, age, changed.Config.Retention.Age)
		c.Transfer(top, ahead)
		rig.Pass(30 * time.Second)
		require.Empty(t, statusOf(c.Node(ahead)).RetentionWaits)
		require.Zero(t, awaitStart(c, top, 0).Offset)
		requireFrom(t, c.Node(ahead), top, 0, want)

		c.Transfer(top, sound.ID)
		rig.Pass(time.Until(began.Add(age - 12*time.Second)))
		require.Zero(t, awaitStart(c, top, 0).Offset, "not before")
		require.Empty(t, statusOf(sound).RetentionWaits)
		rig.Pass(35 * time.Second)
		start := awaitStart(c, top, 1)
		segments, err := sound.Group(top.Incarnation, 0).Log().Segments()
		require.NoError(t, err)
		require.Len(t, segments, 1, "the one that is written stays")
		requireFrom(t, sound, top, start.Offset, want)
		r, err := c.Node(ahead).Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromTime(began.Add(-time.Hour)))
		require.NoError(t, err)
		require.Equal(t, start.Offset, r.Offset())
		r.Close()

		_, err = c.Node(1).Topics.SetRetention(t.Context(), "orders", metastore.Retention{})
		require.NoError(t, err)
		load = sound.ProduceSteadily(t, "orders", 0, 8000)
		rig.Pass(time.Second)
		load.End(t)
		rig.Pass(2 * age)
		require.Equal(t, start, awaitStart(c, top, 0), "all is kept now")
	})
}

func TestInvalidRetentionIsRefused(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.StartForMoves(t, 1, 3, nil)
		_, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
		require.NoError(t, err)
		for _, bad := range []metastore.Retention{{Age: time.Second - 1}, {Age: -1}, {Bytes: -1}, {Age: metastore.MaxRetentionAge + 1}, {Bytes: 1<<60 + 1}} {
			var invalid *metastore.InvalidError
			_, err = c.Node(1).Topics.SetRetention(t.Context(), "orders", bad)
			require.ErrorAs(t, err, &invalid, "%+v", bad)
			require.Contains(t, invalid.Field, "Retention.")
			_, err = c.Node(1).Topics.CreateTopic(t.Context(), "kept", metastore.TopicConfig{Retention: bad})
			require.ErrorAs(t, err, &invalid, "%+v", bad)
		}
		_, err = c.Node(1).Topics.SetRetention(t.Context(), "none", metastore.Retention{Bytes: 1})
		require.ErrorIs(t, err, metastore.ErrTopicNotFound)
		got, err := c.Node(1).Topics.SetRetention(t.Context(), "orders", metastore.Retention{Age: time.Second + 1})
		require.NoError(t, err)
		require.Equal(t, metastore.Retention{Age: time.Second + time.Millisecond}, got.Config.Retention)
		got, err = c.Node(1).Topics.DescribeTopic(t.Context(), "orders")
		require.NoError(t, err)
		require.Equal(t, metastore.Retention{Age: time.Second + time.Millisecond}, got.Config.Retention)
	})
}
