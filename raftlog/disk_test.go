package raftlog_test

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

const stallTimeout = 2 * time.Second // the default

// A leader with a stalled disk transfers leadership within a bound, although it can still send
// heartbeats. Pending requests complete, nothing is lost, and the node recovers with its disk.
//
// Property: S7
func TestAStalledDiskMovesLeadership(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1, 3, 2)
		defer c.stopAll()
		var notified atomic.Int64
		c.config = func(cfg *raftlog.Config) { cfg.OnDisk = func() { notified.Add(1) } }
		c.startAll()
		faulty := c.leader(1)
		c.mustPropose(1, "x")
		if c.leader(2) != faulty {
			ctx, cancel := withTimeout(5 * election)
			defer cancel()
			require.NoError(t, c.leader(2).groups[2].TransferLeadership(ctx, replicaOf(2, faulty.id)))
			require.Same(t, faulty, c.leader(2)) // once it has won
		}
		release := stallSyncs(faulty)
		defer release()
		ended := make(chan raftlog.Proposal, 4)
		for _, g := range c.groups {
			faulty.groups[g].Propose([]byte("while it stalls"), func(p raftlog.Proposal) { ended <- p })
			virtual.Sleep(time.Millisecond)
			faulty.groups[g].Propose([]byte("behind it"), func(p raftlog.Proposal) { ended <- p })
		}
		virtual.Sleep(stallTimeout + election)
		require.Len(t, ended, 4)
		for range 4 {
			p := <-ended
			require.ErrorIs(t, p.Err, raftlog.ErrDiskStalled)
			require.Equal(t, raftlog.OutcomeUnknown, raftlog.OutcomeOf(p.Err))
		}
		for _, g := range c.groups {
			require.NotEqual(t, faulty, c.leader(g))
		}
		require.GreaterOrEqual(t, faulty.host.Stalled(), stallTimeout)
		require.EqualValues(t, 1, notified.Load())
		for _, g := range c.groups {
			c.mustPropose(g, "the others go on")
		}
		virtual.Sleep(time.Minute)
		for _, g := range c.groups {
			require.NotEqual(t, faulty, c.leader(g))
		}
		release()
		require.Equal(t, []string{"x", "while it stalls", "behind it", "the others go on"}, c.settle(1))
		require.Zero(t, faulty.host.Stalled())
		require.EqualValues(t, 1, faulty.host.Stats().Stalls)
		require.EqualValues(t, 2, notified.Load())
		require.NoError(t, faulty.host.Failed())
		ctx, cancel := withTimeout(5 * election)
		defer cancel()
		require.NoError(t, c.leader(1).groups[1].TransferLeadership(ctx, replicaOf(1, faulty.id)))
		c.mustPropose(1, "it may lead again")
	})
}

// latencies proposes n entries in sequence and returns the latency of each.
func (c *cluster) latencies(n int) (took []time.Duration) {
	for i := range n {
		start := time.Now()
		c.mustPropose(1, fmt.Sprint(i))
		took = append(took, time.Since(start))
	}
	return took
}

// setSyncLatency makes each journal sync of n take d.
func setSyncLatency(n *node, d time.Duration) {
	n.disk.SetHook(func(op simfs.Op) error {
		if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") {
			virtual.Sleep(d)
		}
		return nil
	})
}

// One follower with a stalled disk does not increase commit latency.
//
// Property: S7
func TestAStalledFollowerCostsNoTime(t *testing.T) {
	run := func(stall bool) (took []time.Duration) {
		bubble(t, func(t *testing.T) {
			c := startCluster(t, 1, 3, 1)
			defer c.stopAll()
			c.mustPropose(1, "x")
			for _, n := range c.nodes {
				setSyncLatency(n, time.Millisecond)
			}
			follower := c.nodes[int(c.leader(1).id)%3]
			if stall {
				release := stallSyncs(follower)
				defer release()
			}
			took = c.latencies(400)
			if stall {
				virtual.Sleep(3 * time.Second)
				require.NotZero(t, follower.host.Stalled())
			}
			took = append(took, c.latencies(100)...)
		})
		return took
	}
	require.Equal(t, run(false), run(true))
}

// A disk that takes 300 ms per sync does not count as stalled.
//
// Property: S7
func TestASlowDiskKeepsItsLeadership(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 2)
		defer c.stopAll()
		for _, n := range c.nodes {
			setSyncLatency(n, 300*time.Millisecond)
		}
		c.mustPropose(1, "x")
		before := c.leader(1).groups[1].Status().Term
		for i := range 50 {
			c.mustPropose(1, fmt.Sprint(i))
			c.mustPropose(2, fmt.Sprint(i))
		}
		require.Equal(t, before, c.leader(1).groups[1].Status().Term)
		for _, n := range c.nodes {
			require.Zero(t, n.host.Stats().Stalls)
		}
	})
}

// A leader with a full disk accepts only essential proposals until space is freed. Reads and
// elections continue.
//
// Property: S6
func TestAFullDiskRefusesProposals(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		c.mustPropose(1, "x")
		full := &raftlog.DiskFullError{Left: 900, Reserve: 1000}
		for _, n := range c.nodes {
			n.host.SetDiskFull(full)
		}
		leader := c.leader(1)
		p := leader.propose(1, "y")
		var got *raftlog.DiskFullError
		require.ErrorAs(t, p.Err, &got)
		require.Equal(t, full, got)
		require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(p.Err))
		c.mustPropose(1, "essential")
		var elsewhere *raftlog.NotLeaderError
		require.ErrorAs(t, c.nodes[int(leader.id)%3].propose(1, "y").Err, &elsewhere, "a follower says who leads, not that its disk is full")

		ctx, cancel := withTimeout(time.Minute)
		defer cancel()
		_, err := leader.groups[1].ReadIndex(ctx)
		require.NoError(t, err)
		c.crash(leader, simfs.Strict)
		next := c.leader(1)
		require.ErrorAs(t, next.propose(1, "y").Err, &got)
		require.NoError(t, c.start(leader))
		for _, n := range c.nodes {
			n.host.SetDiskFull(nil)
		}
		c.mustPropose(1, "z")
		require.Equal(t, []string{"x", "essential", "z"}, c.settle(1))
	})
}

// Leadership moves away from a full disk. The replica follows until space is almost exhausted,
// then pauses instead of failing, and resumes when space is freed.
//
// Property: S6
func TestAFullDiskMovesLeadership(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		c.mustPropose(1, "x")
		full := c.leader(1)
		full.host.SetDiskFull(&raftlog.DiskFullError{Left: 900, Reserve: 1000})
		virtual.Sleep(tick)
		require.NotEqual(t, full, c.leader(1))
		c.mustPropose(1, "y")
		virtual.Sleep(time.Second)
		require.Equal(t, []string{"x", "y"}, full.ledgers[1].snapshot(), "it follows")
		full.host.SetDiskFull(&raftlog.DiskFullError{Left: 200, Reserve: 1000})
		c.mustPropose(1, "z")
		virtual.Sleep(time.Second)
		require.Equal(t, []string{"x", "y"}, full.ledgers[1].snapshot(), "it stands still")
		full.host.SetDiskFull(nil)
		require.Equal(t, []string{"x", "y", "z"}, c.settle(1))
	})
}

// A follower with a full disk keeps its leader in office but commits nothing. That group's
// proposals must not use up the node's limit.
func TestAGroupThatCannotCommitLeavesRoomForOthers(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const limit = 64 << 10
		c := newCluster(t, 1, 3, 2) // the first group is the metadata, which is exempt
		c.config = func(cfg *raftlog.Config) { cfg.MaxUncommittedBytes, cfg.MaxUncommittedBytesPerNode = limit, limit }
		c.startAll()
		defer c.stopAll()
		c.mustPropose(2, "x")
		leader := c.leader(2)
		alone := c.options(leader, 3, &ledger{})
		alone.Create.Conf.Voters = []raftlog.ReplicaID{alone.Replica}
		healthy, err := leader.host.OpenGroup(alone)
		require.NoError(t, err)
		leader.setGroup(3, healthy)
		setFull := func(full *raftlog.DiskFullError) {
			for _, n := range c.nodes {
				if n != leader {
					n.host.SetDiskFull(full)
				}
			}
		}
		setFull(&raftlog.DiskFullError{Reserve: 1000})
		large := strings.Repeat("y", limit)
		pending := make(chan raftlog.Proposal, 1)
		leader.group(2).Propose([]byte(large), func(p raftlog.Proposal) { pending <- p })
		require.ErrorIs(t, leader.propose(3, "z").Err, raftlog.ErrOverloaded)

		virtual.Sleep(100 * tick)
		require.NoError(t, leader.propose(3, large).Err)
		require.ErrorIs(t, leader.propose(2, "more").Err, raftlog.ErrOverloaded)
		require.Empty(t, pending)

		setFull(nil)
		require.NoError(t, (<-pending).Err)
		c.mustPropose(2, "last")
		require.Equal(t, []string{"x", large, "last"}, c.settle(2))
		require.Zero(t, leader.host.Stats().UncommittedBytes)
	})
}

// A saturated journal delays votes by more than the election timeout without
// counting as stalled.
func TestElectionCompletesWithSlowSyncs(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		c.mustPropose(1, "before")
		c.stop(c.leader(1))
		for _, n := range c.nodes {
			n.disk.SetHook(func(op simfs.Op) error {
				if op.Kind == simfs.OpSync && strings.HasSuffix(op.Path, ".journal") {
					virtual.Sleep(12 * tick)
				}
				return nil
			})
		}
		virtual.Sleep(60 * election) // votes may split many times
		c.mustPropose(1, "after")
	})
}
