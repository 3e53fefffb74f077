package topic_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// movedWhileDown creates "orders", kills a node that has its records only in the journal, and
// moves that replica away.
func movedWhileDown(c *rig.Cluster, t *testing.T) (from, to raftlog.NodeID, old storage.ReplicaID) {
	c.Create("orders", 1)
	p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
	for range 5 {
		_, err := p.ProduceTo(t.Context(), "orders", 0, rig.Record("x"))
		require.NoError(t, err)
		rig.Pass(100 * time.Millisecond)
	}
	require.NoError(t, p.Close(t.Context()))
	a := c.Partition("orders", 0).Replicas[2]
	from, to, old = a.Node, c.Off("orders", 0), a.Replica
	c.Crash(from, simfs.Kill)
	require.NoError(t, c.Running()[0].Topics.MoveReplica(t.Context(), rig.At("orders", 0), from, to))
	c.Moved("orders", 0)
	return from, to, old
}

// keepsLive reports whether a replica is in a node's journal and not detached.
func keepsLive(n *rig.Node, id storage.ReplicaID) bool {
	return slices.ContainsFunc(n.Host.Replicas(), func(st storage.ReplicaState) bool {
		return st.Replica == id && st.Status == storage.ReplicaLive
	})
}

// A moved replica that cannot be flushed stays in the journal. The node still opens its other
// replicas and reclaims deleted topics.
//
// Property: R27, S5
func TestACopyThatCannotBeWrittenOutHoldsNothingUp(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := startReclaiming(t, 4, 68, nil)
		c.Create("others", 4)
		from, _, old := movedWhileDown(c, t)
		c.Disks[from].SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, fmt.Sprintf("/0.%d/", old)) {
				return errors.New("the disk says no")
			}
			return nil
		})
		n := c.Start(from)
		rig.Settle(t, "the others are opened", func() bool { s := n.Topics.Status(); return len(s) > 0 && s[0].Role != 0 })
		require.NoError(t, n.Topics.DeleteTopic(t.Context(), "others"))
		rig.Settle(t, "reclaimed", func() bool { return len(dirsOf(n)) == 1 && isClean(n) })
		require.True(t, keepsLive(n, old))
	})
}

// A partition returns to a node whose startup scan is postponed. The old replica is flushed
// first, since it cannot be opened alongside the new one.
//
// Property: M5
func TestPartitionReturnsBeforeStartupScan(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := startReclaiming(t, 4, 69, func(cfg *topic.Config) { cfg.SweepInterval = 2 * time.Minute })
		from, to, old := movedWhileDown(c, t)
		c.Isolate(from, true)
		n := c.Start(from)
		rig.Pass(61 * time.Second)
		c.Isolate(from, false)
		<-n.Meta.CaughtUp()
		require.NoError(t, n.Topics.MoveReplica(t.Context(), rig.At("orders", 0), to, from))
		c.Moved("orders", 0)
		rig.Pass(5 * time.Minute)
		require.False(t, keepsLive(n, old), "it is set aside")
		require.Empty(t, replicaDir(n, old), "and reclaimed")
		require.Len(t, n.Dump("orders", 0), 5)
	})
}

// A replica fails to sync its log at a checkpoint, is closed, and then moves away. It must
// still be flushed, because only the journal has its entries durably.
//
// Property: M5, S5
func TestACopyThatFailedBeforeItMovedIsWrittenOut(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := startReclaiming(t, 4, 70, nil)
		made := c.Create("orders", 1)
		c.Create("others", 4)
		a := c.Partition("orders", 0).Replicas[2]
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		_, err := p.ProduceTo(t.Context(), "orders", 0, rig.Record("x"))
		require.NoError(t, err)
		rig.Pass(time.Second)
		c.Disks[a.Node].SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, fmt.Sprintf("/0.%d/", a.Replica)) {
				return errors.New("the disk says no")
			}
			return nil
		})
		rig.Settle(t, "a checkpoint has closed it", func() bool {
			for i := range uint32(4) {
				_, err := p.ProduceTo(t.Context(), "others", i, rig.Record(strings.Repeat("x", 32<<10)))
				require.NoError(t, err)
			}
			return c.Node(a.Node).Group(made.Incarnation, 0) == nil
		})
		require.NoError(t, p.Close(t.Context()))
		require.NoError(t, c.Node(1).Topics.MoveReplica(t.Context(), rig.At("orders", 0), a.Node, c.Off("orders", 0)))
		c.Moved("orders", 0)
		rig.Pass(time.Minute)
		require.True(t, keepsLive(c.Node(a.Node), a.Replica), "the journal has it while syncs fail")
		c.Crash(a.Node, simfs.Strict)
		n := c.Start(a.Node)
		rig.Settle(t, "reclaimed", func() bool { return !keepsLive(n, a.Replica) && isClean(n) })
	})
}
