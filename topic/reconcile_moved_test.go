package topic_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// movedWhileDown creates "orders", kills a node that has its records only in the journal, and
// moves that replica away.
func (c *cluster) movedWhileDown(t *testing.T) (from, to raftlog.NodeID, old storage.ReplicaID) {
	c.create("orders", 1)
	p := producer(t, c.node(1), topic.ProducerConfig{})
	for range 5 {
		_, err := p.ProduceTo(t.Context(), "orders", 0, record("x"))
		require.NoError(t, err)
		pass(100 * time.Millisecond)
	}
	require.NoError(t, p.Close(t.Context()))
	a := c.partition("orders", 0).Replicas[2]
	from, to, old = a.Node, c.off("orders", 0), a.Replica
	c.crash(from, simfs.Kill)
	require.NoError(t, c.running()[0].topics.MoveReplica(t.Context(), at("orders", 0), from, to))
	c.moved("orders", 0)
	return from, to, old
}

// keepsLive reports whether a replica is in a node's journal and not detached.
func (n *node) keepsLive(id storage.ReplicaID) bool {
	return slices.ContainsFunc(n.host.Replicas(), func(st storage.ReplicaState) bool {
		return st.Replica == id && st.Status == storage.ReplicaLive
	})
}

// A moved replica that cannot be flushed stays in the journal. The node still opens its other
// replicas and reclaims deleted topics.
//
// Property: R27, S5
func TestACopyThatCannotBeWrittenOutHoldsNothingUp(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := startReclaiming(t, 4, 68, nil)
		c.create("others", 4)
		from, _, old := c.movedWhileDown(t)
		c.disks[from].SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, fmt.Sprintf("/0.%d/", old)) {
				return errors.New("the disk says no")
			}
			return nil
		})
		n := c.start(from)
		settle(t, "the others are opened", func() bool { s := n.topics.Status(); return len(s) > 0 && s[0].Role != 0 })
		require.NoError(t, n.topics.DeleteTopic(t.Context(), "others"))
		settle(t, "reclaimed", func() bool { return len(n.dirs()) == 1 && n.clean() })
		require.True(t, n.keepsLive(old))
	})
}

// A partition returns to a node whose startup scan is postponed. The old replica is flushed
// first, since it cannot be opened alongside the new one.
//
// Property: M5
func TestPartitionReturnsBeforeStartupScan(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := startReclaiming(t, 4, 69, func(cfg *topic.Config) { cfg.SweepInterval = 2 * time.Minute })
		from, to, old := c.movedWhileDown(t)
		c.isolate(from, true)
		n := c.start(from)
		pass(61 * time.Second)
		c.isolate(from, false)
		<-n.meta.CaughtUp()
		require.NoError(t, n.topics.MoveReplica(t.Context(), at("orders", 0), to, from))
		c.moved("orders", 0)
		pass(5 * time.Minute)
		require.False(t, n.keepsLive(old), "it is set aside")
		require.Empty(t, n.replicaDir(old), "and reclaimed")
		require.Len(t, n.dump("orders", 0), 5)
	})
}

// A replica fails to sync its log at a checkpoint, is closed, and then moves away. It must
// still be flushed, because only the journal has its entries durably.
//
// Property: M5, S5
func TestACopyThatFailedBeforeItMovedIsWrittenOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, _ := startReclaiming(t, 4, 70, nil)
		made := c.create("orders", 1)
		c.create("others", 4)
		a := c.partition("orders", 0).Replicas[2]
		p := producer(t, c.node(1), topic.ProducerConfig{})
		_, err := p.ProduceTo(t.Context(), "orders", 0, record("x"))
		require.NoError(t, err)
		pass(time.Second)
		c.disks[a.Node].SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, fmt.Sprintf("/0.%d/", a.Replica)) {
				return errors.New("the disk says no")
			}
			return nil
		})
		settle(t, "a checkpoint has closed it", func() bool {
			for i := range uint32(4) {
				_, err := p.ProduceTo(t.Context(), "others", i, record(strings.Repeat("x", 32<<10)))
				require.NoError(t, err)
			}
			return c.node(a.Node).topics.OpenGroup(made.Incarnation, 0) == nil
		})
		require.NoError(t, p.Close(t.Context()))
		require.NoError(t, c.node(1).topics.MoveReplica(t.Context(), at("orders", 0), a.Node, c.off("orders", 0)))
		c.moved("orders", 0)
		pass(time.Minute)
		require.True(t, c.node(a.Node).keepsLive(a.Replica), "the journal has it while syncs fail")
		c.crash(a.Node, simfs.Strict)
		n := c.start(a.Node)
		settle(t, "reclaimed", func() bool { return !n.keepsLive(a.Replica) && n.clean() })
	})
}
