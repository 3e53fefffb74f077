package topic_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

const year = 365 * 24 * time.Hour

// agingCluster has one partition, led by node 1, and a settable clock per node.
type agingCluster struct {
	*rig.Cluster
	top    metastore.Topic
	clocks map[raftlog.NodeID]*rig.LateClock
}

func newAgingCluster(t *testing.T, nodes int, age time.Duration) *agingCluster {
	c := &agingCluster{clocks: map[raftlog.NodeID]*rig.LateClock{}}
	for i := range nodes {
		c.clocks[raftlog.NodeID(i+1)] = &rig.LateClock{Clock: clock.System()}
	}
	c.Cluster = rig.StartForMoves(t, nodes, 1, func(cfg *topic.Config) { cfg.Clock = c.clocks[cfg.Node] })
	var err error
	c.top, err = c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Retention: metastore.Retention{Age: age}})
	require.NoError(t, err)
	c.Transfer(c.top, 1)
	rig.Pass(3 * time.Second)
	return c
}

// skew sets the error of node 1's clock.
func (c *agingCluster) skew(by time.Duration) { c.clocks[1].By.Store(int64(by)) }

func (c *agingCluster) writeRecords(n int) {
	c.T.Helper()
	p := rig.NewProducer(c.T, c.Node(1), topic.ProducerConfig{})
	for range n {
		_, err := p.Produce(c.T.Context(), "orders", topic.Record{Value: make([]byte, 2000)})
		require.NoError(c.T, err)
	}
	require.NoError(c.T, p.Close(c.T.Context()))
}

func (c *agingCluster) offsetAt(n *rig.Node, from topic.Start) storage.Offset {
	c.T.Helper()
	r, err := n.Topics.NewReader(c.T.Context(), rig.At("orders", 0), from)
	require.NoError(c.T, err)
	defer r.Close()
	return r.Offset()
}

func (c *agingCluster) requireOffset(from topic.Start, want storage.Offset) {
	c.T.Helper()
	for _, n := range c.Running() {
		require.Equal(c.T, want, c.offsetAt(n, from), "node %v", n.ID)
	}
}

func (c *agingCluster) logAt(id raftlog.NodeID) *storage.Log {
	return c.Node(id).Group(c.top.Incarnation, 0).Log()
}

func (c *agingCluster) powerCycle() {
	var ids []raftlog.NodeID
	for _, n := range c.Running() {
		ids = append(ids, n.ID)
		n.Host.CutJournal() // checkpoint, so that the restart does not replay the entries
	}
	rig.Pass(time.Second)
	c.CrashAll(simfs.Strict, ids...)
	c.StartAll()
	c.Leader("orders", 0)
}

func TestExpiryOfQuietTopic(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newAgingCluster(t, 3, time.Second)
		c.Crash(3, simfs.Strict)
		c.writeRecords(10)
		rig.Pass(5 * time.Second)
		c.requireOffset(topic.FromStart(), 10)
		rig.Pass(25 * time.Second)
		require.Less(t, bytesOf(c.Cluster, 1, c.top), int64(1000))
		c.Start(3)
		awaitStart(c.Cluster, c.top, 10)
		before := c.logAt(1).Position()
		rig.Pass(70 * time.Second)
		require.Equal(t, before, c.logAt(1).Position(), "an empty partition gets no more entries")
		c.powerCycle()
		c.requireOffset(topic.FromStart(), 10)
		c.writeRecords(1)
		c.requireOffset(topic.FromEnd(), 11)
	})
}

func TestExpiryOfSlowTopic(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newAgingCluster(t, 3, 10*time.Second)
		created := map[storage.Index]bool{}
		for i := range storage.Offset(100) {
			c.writeRecords(1)
			rig.Pass(time.Second)
			start := c.offsetAt(c.Node(2), topic.FromStart())
			require.LessOrEqual(t, start, max(i-8, 0), "expired early")
			require.GreaterOrEqual(t, start, i-13, "expired late")
			created[c.logAt(1).Position().SegIndex] = true
		}
		require.Len(t, created, 3)
		require.Greater(t, awaitStart(c.Cluster, c.top, 1).Offset, storage.Offset(60))

		_, err := c.Node(1).Topics.SetRetention(t.Context(), "orders", metastore.Retention{})
		require.NoError(t, err)
		rig.Pass(3 * time.Second)
		start := c.offsetAt(c.Node(1), topic.FromStart())
		require.Greater(t, start, c.logAt(1).StartOffset())
		c.powerCycle()
		c.requireOffset(topic.FromStart(), start)
		c.requireOffset(topic.FromTime(time.Time{}), start)
		require.Equal(t, start, statusOf(c.Node(2)).Start)
		_, err = c.Node(2).Topics.NewReader(t.Context(), rig.At("orders", 0), topic.FromOffset(start-1))
		require.ErrorAs(t, err, new(*topic.OutOfRangeError))
	})
}

func TestExpiryAfterFutureStamp(t *testing.T) {
	for name, nodes := range map[string]int{"three nodes": 3, "one node": 1} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := newAgingCluster(t, nodes, time.Minute)
				c.writeRecords(1)
				rig.Pass(time.Second)
				jumped := time.Now()
				c.skew(year)
				rig.Pass(3 * time.Second) // a single node follows its clock
				c.writeRecords(1)
				rig.Pass(5 * time.Second)
				c.skew(0)
				c.writeRecords(1)
				rig.Pass(20 * time.Second)
				later := time.Now().Truncate(time.Millisecond)
				c.requireOffset(topic.FromTime(later), 3)
				c.writeRecords(1)
				c.powerCycle()
				c.requireOffset(topic.FromStart(), 0)
				c.requireOffset(topic.FromTime(jumped), 1)
				c.requireOffset(topic.FromTime(later), 3)
				c.requireOffset(topic.FromTime(time.Now()), 4)
				rig.Pass(time.Until(later.Add(59 * time.Second)))
				c.requireOffset(topic.FromStart(), 3)
				rig.Pass(12 * time.Second)
				c.requireOffset(topic.FromStart(), 4)
			})
		})
	}
}

func TestExpiryIsNeverEarly(t *testing.T) {
	for name, tc := range map[string]struct {
		nodes            int
		writing, waiting time.Duration // error of the leader's clock
	}{
		"leader far ahead":      {3, 0, year},
		"leader slightly ahead": {3, 0, 40 * time.Second},
		"leader always ahead":   {3, year, year},
		"leader was behind":     {3, -year, 0},
		"single node ahead":     {1, 0, year},
		"single node behind":    {1, -year, 0},
	} {
		t.Run(name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := newAgingCluster(t, tc.nodes, 20*time.Second)
				c.skew(tc.writing)
				c.writeRecords(150) // more than a segment
				rig.Pass(3 * time.Second)
				c.writeRecords(1)
				c.skew(tc.waiting)
				rig.Pass(15 * time.Second)
				c.requireOffset(topic.FromStart(), 0)
				rig.Pass(15 * time.Second)
				c.requireOffset(topic.FromStart(), 151)
			})
		})
	}
}

// A single node cannot tell a clock that is behind from stamps that are ahead.
func TestExpiryAfterMistakenCorrection(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newAgingCluster(t, 1, time.Hour)
		written := time.Now()
		c.writeRecords(2)
		for _, skew := range []time.Duration{-year, 0} {
			c.Crash(1, simfs.Kill)
			c.skew(skew)
			c.Start(1)
			rig.Pass(15 * time.Second)
		}
		c.requireOffset(topic.FromStart(), 0)
		c.requireOffset(topic.FromTime(written.Add(-time.Second)), 0)
	})
}

func TestExpiryPassesCorruptSegment(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newAgingCluster(t, 1, 5*time.Second)
		c.writeRecords(150)
		first := c.Segments(1)[0]
		require.NoError(t, c.Disks[1].Truncate(first, 10))
		rig.Pass(10 * time.Second)
		c.requireOffset(topic.FromStart(), 150)
	})
}

func TestExpiryGoesOnWithoutClockMajority(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newAgingCluster(t, 3, 20*time.Second)
		c.writeRecords(1)
		c.Crash(3, simfs.Kill)
		c.skew(year)
		rig.Pass(19 * time.Second)
		c.requireOffset(topic.FromStart(), 0)
		rig.Pass(6 * time.Second)
		c.requireOffset(topic.FromStart(), 1)
	})
}

// A reopened leader does not know the last stamp when it proposes its first batch.
func TestExpiryAfterRestartWithSlowClock(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := newAgingCluster(t, 3, 2*time.Minute)
		c.writeRecords(1)
		rig.Pass(80 * time.Second)
		c.writeRecords(10)
		c.powerCycle()
		c.Transfer(c.top, 1)
		c.skew(-year)
		c.writeRecords(1)
		c.skew(0)
		rig.Pass(55 * time.Second)
		c.requireOffset(topic.FromStart(), 1)
	})
}
