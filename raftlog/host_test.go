package raftlog_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

func TestHostsReplicate(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 3)
		defer c.stopAll()
		for _, g := range c.groups {
			for i := range 50 {
				p := c.mustPropose(g, fmt.Sprintf("%v record %d", g, i))
				require.EqualValues(t, i, p.Result.BaseOffset)
				require.Equal(t, i, p.Result.Value)
			}
		}
		for _, g := range c.groups {
			got := c.settle(g)
			require.Len(t, got, 50)
			for i, r := range got {
				require.Equal(t, fmt.Sprintf("%v record %d", g, i), r)
			}
			for _, n := range c.nodes {
				read, err := n.groups[g].Log().ReadAt(0, 1<<20, nil)
				require.NoError(t, err)
				require.EqualValues(t, 50, n.groups[g].Log().NextOffset())
				require.Equal(t, storage.VerdictData, read.Frames[len(read.Frames)-1].Verdict)
			}
		}
		stats := c.leader(1).host.Stats()
		require.NotZero(t, stats.Proposals)
		require.NotZero(t, stats.Rounds)
	})
}

func TestOneNode(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, 2)
		defer c.stopAll()
		for i := range 20 {
			c.mustPropose(1, fmt.Sprint(i))
		}
		ctx, cancel := withTimeout(time.Second)
		defer cancel()
		at, err := c.nodes[0].groups[1].ReadIndex(ctx)
		require.NoError(t, err)
		require.Equal(t, c.nodes[0].groups[1].Status().Applied, at)
		require.Len(t, c.nodes[0].ledgers[1].snapshot(), 20)
	})
}

// ProposeIn accepts a proposal only in the given term.
func TestProposeIn(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, 1)
		defer c.stopAll()
		c.mustPropose(1, "x")
		g := c.nodes[0].groups[1]
		in := func(term raftlog.Term) raftlog.Proposal {
			done := make(chan raftlog.Proposal, 1)
			g.ProposeIn(term, []byte("y"), func(p raftlog.Proposal) { done <- p })
			return <-done
		}
		now := g.Status().Term
		for _, term := range []raftlog.Term{now - 1, now + 1} {
			p := in(term)
			require.ErrorIs(t, p.Err, raftlog.ErrLeadershipLost)
			require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(p.Err))
		}
		require.Len(t, c.nodes[0].ledgers[1].snapshot(), 1)
		p := in(now)
		require.NoError(t, p.Err)
		require.Equal(t, now, p.Term)
	})
}

func TestFollowerNamesTheLeader(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		c.mustPropose(1, "x")
		leader := c.leader(1)
		c.settle(1)
		for _, n := range c.nodes {
			if n == leader {
				continue
			}
			p := n.propose(1, "y")
			var elsewhere *raftlog.NotLeaderError
			require.ErrorAs(t, p.Err, &elsewhere)
			require.Equal(t, leader.id, elsewhere.Node)
			require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(p.Err))
		}
	})
}

// Messages of every type are dropped if they name the wrong group or replica ID, or come from
// the wrong node. Their high term would reveal a delivery.
//
// Property: I8
func TestMessagesForOthersAreDropped(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 2)
		defer c.stopAll()
		c.mustPropose(1, "x")
		n := c.nodes[0]
		group := n.group(1)
		const lives, stranger = raftlog.NodeID(2), raftlog.NodeID(3)
		mine, other := replicaOf(1, n.id), replicaOf(1, lives)
		before := group.Status()
		const far = 1 << 40
		kinds := 0
		for what, c := range map[string]struct {
			group raftlog.GroupID
			to    raftlog.ReplicaID
			from  raftlog.NodeID
		}{
			"another group":                      {77, mine, lives},
			"another group that is here, too":    {2, mine, lives},
			"another stint":                      {1, mine + 1000, lives},
			"another node than the sender's":     {1, mine, stranger},
			"no node at all":                     {1, mine, 99},
			"another replica's, on another node": {1, other, lives},
		} {
			frames, err := raftlog.ForgedFrames(c.group, other, c.to, far)
			require.NoError(t, err)
			kinds = len(frames)
			for kind, frame := range frames {
				stats := n.host.Stats()
				n.host.HandleFrame(c.from, frame)
				after := n.host.Stats()
				require.Zero(t, after.FramesMalformed, "%s: %s", what, kind)
				require.Equal(t, stats.MessagesStray+1, after.MessagesStray, "%s: %s", what, kind)
			}
		}
		require.Equal(t, 12, kinds, "a kind that travels has been added: is it dropped, too?")
		virtual.Sleep(3 * time.Second)
		require.Equal(t, before.Term, group.Status().Term)
		c.mustPropose(1, "y")
	})
}

func TestProposeSyncedNeedsOnlyTheLocalJournal(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 1)
		defer c.stopAll()
		before := c.mustPropose(1, "a").Index
		leader := c.leader(1)
		c.net.isolate(leader.id, true)
		synced, done := make(chan uint64, 2), make(chan raftlog.Proposal, 1)
		propose := func() raftlog.Outcome {
			leader.group(1).ProposeSynced([]byte("bcd"), func() { synced <- leader.host.Stats().RoundBytes }, func(p raftlog.Proposal) { done <- p })
			return raftlog.OutcomeOf((<-done).Err)
		}
		require.Equal(t, raftlog.OutcomeUnknown, propose())
		require.Equal(t, raftlog.OutcomeRetry, propose())
		require.Len(t, synced, 1)
		require.EqualValues(t, len("abcd"), <-synced)
		require.Equal(t, before, leader.group(1).Status().Applied)
	})
}
