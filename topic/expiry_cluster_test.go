package topic_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

const year = 365 * 24 * time.Hour

// agingCluster has one partition, led by node 1, and a settable clock per node.
type agingCluster struct {
	*cluster
	top    metastore.Topic
	clocks map[raftlog.NodeID]*lateClock
}

func newAgingCluster(t *testing.T, nodes int, version uint64, age time.Duration) *agingCluster {
	c := &agingCluster{clocks: map[raftlog.NodeID]*lateClock{}}
	for i := range nodes {
		c.clocks[raftlog.NodeID(i+1)] = &lateClock{Clock: clock.System()}
	}
	c.cluster = newMoves(t, nodes, 1, func(cfg *topic.Config) { cfg.Clock = c.clocks[cfg.Node] })
	c.upgradeTo(version)
	var err error
	c.top, err = c.node(1).topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Retention: metastore.Retention{Age: age}})
	require.NoError(t, err)
	c.transfer(c.top, 1)
	pass(3 * time.Second)
	return c
}

// skew sets the error of node 1's clock.
func (c *agingCluster) skew(by time.Duration) { c.clocks[1].by.Store(int64(by)) }

func (c *agingCluster) writeRecords(n int) {
	c.t.Helper()
	p := producer(c.t, c.node(1), topic.ProducerConfig{})
	for range n {
		_, err := p.Produce(c.t.Context(), "orders", topic.Record{Value: make([]byte, 2000)})
		require.NoError(c.t, err)
	}
	require.NoError(c.t, p.Close(c.t.Context()))
}

func (c *agingCluster) offsetAt(n *node, from topic.Start) storage.Offset {
	c.t.Helper()
	r, err := n.topics.NewReader(c.t.Context(), at("orders", 0), from)
	require.NoError(c.t, err)
	defer r.Close()
	return r.Offset()
}

func (c *agingCluster) requireOffset(from topic.Start, want storage.Offset) {
	c.t.Helper()
	for _, n := range c.running() {
		require.Equal(c.t, want, c.offsetAt(n, from), "node %v", n.id)
	}
}

func (c *agingCluster) logAt(id raftlog.NodeID) *storage.Log {
	return c.node(id).topics.Group(c.top.Incarnation, 0).Log()
}

func (c *agingCluster) powerCycle() {
	var ids []raftlog.NodeID
	for _, n := range c.running() {
		ids = append(ids, n.id)
		n.host.CutJournal() // checkpoint, so that the restart does not replay the entries
	}
	pass(time.Second)
	c.crashAll(simfs.Strict, ids...)
	c.startAll()
	c.leader("orders", 0)
}

func TestExpiryOfQuietTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newAgingCluster(t, 3, 4, time.Second)
		c.crash(3, simfs.Strict)
		c.writeRecords(10)
		pass(5 * time.Second)
		c.requireOffset(topic.FromStart(), 10)
		pass(25 * time.Second)
		require.Less(t, c.bytesOf(1, c.top), int64(1000))
		c.start(3)
		c.awaitStart(c.top, 10)
		before := c.logAt(1).Position()
		pass(70 * time.Second)
		require.Equal(t, before, c.logAt(1).Position(), "an empty partition gets no more entries")
		c.powerCycle()
		c.requireOffset(topic.FromStart(), 10)
		c.writeRecords(1)
		c.requireOffset(topic.FromEnd(), 11)
	})
}

func TestExpiryOfSlowTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newAgingCluster(t, 3, 4, 10*time.Second)
		created := map[storage.Index]bool{}
		for i := range storage.Offset(100) {
			c.writeRecords(1)
			pass(time.Second)
			start := c.offsetAt(c.node(2), topic.FromStart())
			require.LessOrEqual(t, start, max(i-8, 0), "expired early")
			require.GreaterOrEqual(t, start, i-13, "expired late")
			created[c.logAt(1).Position().SegIndex] = true
		}
		require.Len(t, created, 3)
		require.Greater(t, c.awaitStart(c.top, 1).Offset, storage.Offset(60))

		_, err := c.node(1).topics.SetRetention(t.Context(), "orders", metastore.Retention{})
		require.NoError(t, err)
		pass(3 * time.Second)
		start := c.offsetAt(c.node(1), topic.FromStart())
		require.Greater(t, start, c.logAt(1).StartOffset())
		c.powerCycle()
		c.requireOffset(topic.FromStart(), start)
		c.requireOffset(topic.FromTime(time.Time{}), start)
		require.Equal(t, start, c.node(2).status().Start)
		_, err = c.node(2).topics.NewReader(t.Context(), at("orders", 0), topic.FromOffset(start-1))
		require.ErrorAs(t, err, new(*topic.OutOfRangeError))
	})
}

func TestExpiryAfterFutureStamp(t *testing.T) {
	for name, tc := range map[string]struct {
		nodes   int
		version uint64
	}{"three nodes": {3, 4}, "one node": {1, 4}, "written at version 3": {3, 3}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newAgingCluster(t, tc.nodes, tc.version, time.Minute)
				c.writeRecords(1)
				pass(time.Second)
				jumped := time.Now()
				c.skew(year)
				pass(3 * time.Second) // a single node follows its clock
				c.writeRecords(1)
				pass(5 * time.Second)
				c.skew(0)
				c.writeRecords(1)
				if tc.version == 3 {
					c.powerCycle()
					pass(time.Second)
					before := c.logAt(1).Position()
					pass(5 * time.Second)
					require.Equal(t, before, c.logAt(1).Position(), "no new entries below version 4")
					c.upgradeTo(4)
				}
				pass(20 * time.Second)
				later := time.Now().Truncate(time.Millisecond)
				c.requireOffset(topic.FromTime(later), 3)
				c.writeRecords(1)
				c.powerCycle()
				c.requireOffset(topic.FromStart(), 0)
				c.requireOffset(topic.FromTime(jumped), 1)
				c.requireOffset(topic.FromTime(later), 3)
				c.requireOffset(topic.FromTime(time.Now()), 4)
				pass(time.Until(later.Add(59 * time.Second)))
				c.requireOffset(topic.FromStart(), 3)
				pass(12 * time.Second)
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
			synctest.Test(t, func(t *testing.T) {
				c := newAgingCluster(t, tc.nodes, 4, 20*time.Second)
				c.skew(tc.writing)
				c.writeRecords(150) // more than a segment
				pass(3 * time.Second)
				c.writeRecords(1)
				c.skew(tc.waiting)
				pass(15 * time.Second)
				c.requireOffset(topic.FromStart(), 0)
				pass(15 * time.Second)
				c.requireOffset(topic.FromStart(), 151)
			})
		})
	}
}

// A single node cannot tell a clock that is behind from stamps that are ahead.
func TestExpiryAfterMistakenCorrection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newAgingCluster(t, 1, 4, time.Hour)
		written := time.Now()
		c.writeRecords(2)
		for _, skew := range []time.Duration{-year, 0} {
			c.crash(1, simfs.Kill)
			c.skew(skew)
			c.start(1)
			pass(15 * time.Second)
		}
		c.requireOffset(topic.FromStart(), 0)
		c.requireOffset(topic.FromTime(written.Add(-time.Second)), 0)
	})
}

func TestExpiryPassesCorruptSegment(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newAgingCluster(t, 1, 4, 5*time.Second)
		c.writeRecords(150)
		first := (&repairCluster{cluster: c.cluster, top: c.top}).segments(1)[0]
		require.NoError(t, c.disks[1].Truncate(first, 10))
		pass(10 * time.Second)
		c.requireOffset(topic.FromStart(), 150)
	})
}

func TestExpiryGoesOnWithoutClockMajority(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newAgingCluster(t, 3, 4, 20*time.Second)
		c.writeRecords(1)
		c.crash(3, simfs.Kill)
		c.skew(year)
		pass(19 * time.Second)
		c.requireOffset(topic.FromStart(), 0)
		pass(6 * time.Second)
		c.requireOffset(topic.FromStart(), 1)
	})
}

// A reopened leader does not know the last stamp when it proposes its first batch.
func TestExpiryAfterRestartWithSlowClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newAgingCluster(t, 3, 3, 2*time.Minute)
		c.writeRecords(1)
		pass(80 * time.Second)
		c.writeRecords(10)
		c.powerCycle()
		c.transfer(c.top, 1)
		c.skew(-year)
		c.writeRecords(1)
		c.skew(0)
		c.upgradeTo(4)
		pass(55 * time.Second)
		c.requireOffset(topic.FromStart(), 1)
	})
}
