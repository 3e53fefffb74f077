package raftlog_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// rotate proposes to g until the journal of n has rotated a few times.
func (c *cluster) rotate(n *node, g raftlog.GroupID) {
	before := n.host.Stats().Rotations
	for i := 0; n.host.Stats().Rotations < before+3; i++ {
		require.Less(c.t, i, 1000)
		c.mustPropose(g, fmt.Sprint(i, strings.Repeat("y", 3000)))
	}
}

// Concurrent and repeated calls to SetAside and CloseGroup on a stalled disk share one frame.
//
// Property: L1
func TestConcurrentSetAside(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, 2)
		defer c.stopAll()
		n := c.nodes[0]
		c.mustPropose(1, "x")
		c.mustPropose(2, "x")
		release := stallSyncs(n)
		defer release()
		var impatient, wg sync.WaitGroup
		for i := range 6 {
			impatient.Go(func() {
				ctx, cancel := withTimeout(time.Second)
				defer cancel()
				if i%2 == 0 {
					c.outcome(n.host.CloseGroup(ctx, replicaOf(2, 1)))
				} else {
					c.outcome(n.host.SetAside(ctx, replicaOf(2, 1)))
				}
			})
		}
		impatient.Wait()
		for i := range 6 {
			wg.Go(func() {
				if i%2 == 0 {
					require.NoError(t, n.host.CloseGroup(context.Background(), replicaOf(2, 1)))
				} else {
					require.NoError(t, n.host.SetAside(context.Background(), replicaOf(2, 1)))
				}
			})
		}
		virtual.Sleep(time.Second)
		_, err := n.host.OpenGroup(c.options(n, 2, &ledger{}))
		require.ErrorIs(t, err, raftlog.ErrReplicaOpen)
		release()
		wg.Wait()
		_, err = n.host.OpenGroup(c.options(n, 2, &ledger{}))
		require.ErrorIs(t, err, raftlog.ErrSetAside)
		c.rotate(n, 1)
		require.NoError(t, n.host.Failed())
	})
}

// A replica that is being opened cannot be detached or dropped.
//
// Property: L1
func TestLeavingWhileOpening(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, 2)
		defer c.stopAll()
		n := c.nodes[0]
		c.mustPropose(1, "x")
		c.mustPropose(2, "x")
		ctx := context.Background()
		require.NoError(t, n.host.CloseGroup(ctx, replicaOf(1, 1)))
		l := &ledger{}
		o := c.options(n, 1, l)
		release := stallSyncs(n)
		defer release()
		closed := make(chan error, 1)
		o.Recover = func(log *storage.Log) error {
			err := n.host.SetAside(ctx, replicaOf(1, 1))
			require.ErrorIs(t, err, raftlog.ErrReplicaOpen)
			require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err))
			go func() { closed <- n.host.CloseGroup(ctx, replicaOf(1, 1)) }()
			virtual.Sleep(tick)
			return l.recover(log)
		}
		g, err := n.host.OpenGroup(o)
		require.NoError(t, err)
		n.ledgers[1] = l
		n.setGroup(1, g)
		release()
		require.NoError(t, <-closed)
		c.mustPropose(1, "y")
		c.rotate(n, 2)
		c.mustPropose(1, "z")
		require.NoError(t, n.host.Failed())
		require.NoError(t, n.host.SetAside(ctx, replicaOf(1, 1)))
		c.rotate(n, 2)
		require.NoError(t, n.host.Failed())
	})
}

// Replicas lists replicas in every state, also after a restart.
func TestReplicas(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, 4)
		defer c.stopAll()
		n := c.nodes[0]
		for _, g := range c.groups {
			c.mustPropose(g, "x")
		}
		ctx := context.Background()
		require.NoError(t, n.host.CloseGroup(ctx, replicaOf(1, 1)))
		require.NoError(t, n.host.SetAside(ctx, replicaOf(2, 1)))
		failLog(n, 3, simfs.OpWrite)
		require.Error(t, n.propose(3, "y").Err)
		check := func() {
			t.Helper()
			all := n.host.Replicas()
			require.Len(t, all, 4)
			for i, st := range all {
				require.Equal(t, raftlog.GroupID(i+1), st.Group)
				require.Equal(t, replicaOf(st.Group, 1), st.Replica)
				require.Equal(t, fmt.Sprintf("groups/%d", i+1), st.Dir)
				require.Equal(t, i == 1, st.Status == storage.ReplicaSetAside)
				require.Empty(t, st.Tail)
			}
		}
		check()
		c.crash(n, simfs.Strict)
		groups := c.groups
		c.groups = nil
		require.NoError(t, c.start(n))
		check()
		c.groups = groups
		require.NoError(t, n.host.Close(ctx))
		require.Nil(t, n.host.Replicas())
	})
}

// Flush returns once all committed entries are durable in the log files, and fails if the group
// closes or fails first.
//
// Property: L1, M5
func TestAReplicaIsFlushed(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, 4)
		t.Cleanup(c.stopAll)
		n := c.nodes[0]
		for _, g := range c.groups {
			c.mustPropose(g, "x")
		}
		ctx, cancel := withTimeout(time.Minute)
		defer cancel()

		// begin commits one entry of g and starts a Flush. The entry is not applied until open
		// is called.
		begin := func(g raftlog.GroupID, data string) (group *raftlog.Group, open func(), flushed chan error) {
			gate := make(chan struct{})
			open = sync.OnceFunc(func() { close(gate) })
			t.Cleanup(open)
			n.ledgers[g].blockApply(gate)
			group = n.groups[g]
			group.Propose([]byte(data), func(raftlog.Proposal) {})
			virtual.Sleep(time.Second)
			flushed = make(chan error, 1)
			go func() { flushed <- group.Flush(ctx) }()
			virtual.Sleep(time.Second)
			require.Empty(t, flushed, "it is not in the log")
			return group, open, flushed
		}

		g, open, flushed := begin(1, "y")
		last := g.Log().Position().LastIndex
		impatient, end := withTimeout(time.Second)
		defer end()
		err := g.Flush(impatient)
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err))
		var synced int
		n.disk.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/groups/1/") {
				synced++
			}
			return nil
		})
		open()
		require.NoError(t, <-flushed)
		require.Equal(t, last+1, g.Log().Position().LastIndex)
		require.NotZero(t, synced)

		_, open, flushed = begin(2, "y")
		closed := make(chan error, 1)
		go func() { closed <- n.host.CloseGroup(ctx, replicaOf(2, 1)) }()
		err = <-flushed
		require.ErrorIs(t, err, raftlog.ErrClosed)
		require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err))
		open()
		require.NoError(t, <-closed)

		n.ledgers[3].refuse = []byte("no")
		g, open, flushed = begin(3, "no")
		open()
		for _, err := range []error{<-flushed, g.Flush(ctx)} {
			var failed *raftlog.GroupFailedError
			require.ErrorAs(t, err, &failed)
			require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err))
		}

		g, open, flushed = begin(4, "y")
		failLog(n, 4, simfs.OpSync)
		open()
		err = <-flushed
		require.ErrorIs(t, err, errDisk)
		require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err))
		var failed *raftlog.GroupFailedError
		require.ErrorAs(t, g.Flush(ctx), &failed, "its entries are in the journal still")
	})
}
