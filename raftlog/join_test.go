package raftlog_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

// A joinCluster has three nodes, of which the first has created group 2 alone. Its state machines
// persist nothing, and its options are zero where they can be.
type joinCluster struct {
	*cluster
	begin raftlog.Begin
	dicts map[*node]*dictionary
}

func startJoinCluster(t *testing.T, begin raftlog.Begin) *joinCluster {
	begin.Conf.Voters = []raftlog.ReplicaID{1}
	c := &joinCluster{newCluster(t, 1, 3, 0), begin, map[*node]*dictionary{}}
	t.Cleanup(c.stopAll)
	for _, n := range c.nodes {
		c.restart(n)
	}
	return c
}

func (c *joinCluster) restart(n *node) {
	c.crash(n, simfs.Kill)
	require.NoError(c.t, c.start(n))

	c.dicts[n] = &dictionary{values: map[string]string{}}
	g, err := n.host.OpenGroup(raftlog.GroupOptions{
		Group:   2,
		Replica: raftlog.ReplicaID(n.id),
		Peers:   map[raftlog.ReplicaID]raftlog.NodeID{1: 1, 2: 2, 3: 3},
		Create:  &c.begin,
		Join:    true,
		Machine: c.dicts[n],
		State:   &raftlog.AppliedState{},
		OnStatus: func(s raftlog.Status) {
			if s.Role == raftlog.RoleRemoved {
				c.t.Errorf("%v takes itself for removed", n.id)
			}
		},
	})
	require.NoError(c.t, err)
	n.setGroup(2, g)
}

func (c *joinCluster) change(ch raftlog.Change) {
	require.NoError(c.t, c.leader(2).group(2).ChangeMembers(c.t.Context(), ch))
}

func (c *joinCluster) awaitValue(n *node, key, value string) {
	c.until(fmt.Sprint(n.id, " has ", key), func() bool { return c.dicts[n].get(key) == value })
}

func TestANewReplicaReplaysAnUntrimmedLog(t *testing.T) {
	for _, begin := range []raftlog.Begin{{}, {Index: 1, Term: 1}} {
		bubble(t, func(t *testing.T) {
			c := startJoinCluster(t, begin)
			c.mustPropose(2, "a=1")
			virtual.Sleep(10 * election) // the entry leaves memory

			for _, n := range c.nodes[1:] {
				c.restart(n)
				virtual.Sleep(3 * election)
				require.Equal(t, raftlog.RoleObserver, n.group(2).Status().Role)
				require.Equal(t, begin.Term, n.group(2).Status().Term, "it has not campaigned")

				replica := []raftlog.ReplicaID{raftlog.ReplicaID(n.id)}
				c.change(raftlog.Change{Learners: replica})
				c.awaitValue(n, "a", "1")
				c.change(raftlog.Change{Voters: replica})
			}

			c.mustPropose(2, "b=2")
			c.stop(c.nodes[0])
			for _, n := range c.nodes[1:] {
				require.NoError(t, n.host.Close(t.Context())) // its checkpoint has the last configuration
				c.restart(n)
			}
			c.mustPropose(2, "c=3")
			for _, n := range c.nodes[1:] {
				c.awaitValue(n, "c", "3")
				require.Equal(t, "12", c.dicts[n].get("a")+c.dicts[n].get("b"))
				require.Equal(t, []raftlog.ReplicaID{1, 2, 3}, n.group(2).Status().Conf.Voters)
				require.False(t, n.group(2).Status().NeedsSnapshot)
			}
		})
	}
}

func TestANewReplicaSaysThatItNeedsASnapshotOfATrimmedLog(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startJoinCluster(t, raftlog.Begin{Index: 1, Term: 1})
		for range 10 {
			c.mustPropose(2, strings.Repeat("x", 10<<10))
		}
		virtual.Sleep(election) // no append is in progress
		lead := c.leader(2)
		require.NoError(t, lead.group(2).TrimLog(lead.group(2).Status().Applied, 1, 1))

		c.change(raftlog.Change{Learners: []raftlog.ReplicaID{2}})
		virtual.Sleep(80 * election)
		require.True(t, c.nodes[1].group(2).Status().NeedsSnapshot)
		require.Empty(t, lead.host.ReplicationStalls(), "the network is not to blame")
	})
}

// The way to delete a replica without package metastore, as Host.Destroy documents it.
func TestAStoreOpensWithoutTheDirectoryOfADetachedReplica(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 1, 2)
		defer c.stopAll()
		n := c.nodes[0]
		c.mustPropose(2, "deleted")
		require.NoError(t, n.group(2).Flush(t.Context()))

		require.NoError(t, n.host.SetAside(t.Context(), replicaOf(2, n.id)))
		_, err := n.disk.Stat("/node/n1/groups/2")
		require.NoError(t, err)
		require.NoError(t, n.disk.RemoveAll("/node/n1/groups/2"))
		n.host.CutJournal()
		c.mustPropose(1, "kept")
		virtual.Sleep(election)

		c.crash(n, simfs.Kill)
		c.groups = c.groups[:1]
		c.startAll()
		c.mustPropose(1, "later")
		require.Equal(t, []string{"kept", "later"}, c.settle(1))
	})
}

func TestAStateMachineDoesNotSilentlyRestartEmpty(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startJoinCluster(t, raftlog.Begin{Index: 1, Term: 1})
		c.mustPropose(2, "a=1")
		n := c.nodes[0]
		require.NoError(t, n.host.CloseGroup(t.Context(), 1))

		c.dicts[n] = &dictionary{values: map[string]string{}}
		options := raftlog.GroupOptions{Group: 2, Replica: 1, Machine: c.dicts[n]}
		_, err := n.host.OpenGroup(options)
		require.ErrorIs(t, err, raftlog.ErrRefused)
		require.ErrorContains(t, err, "LogIsState")

		options.State = &raftlog.AppliedState{}
		_, err = n.host.OpenGroup(options)
		require.NoError(t, err)
		c.awaitValue(n, "a", "1")
	})
}
