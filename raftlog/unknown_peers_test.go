package raftlog_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

// unknownPeerCluster has three voters in each group. Node 4 is added as a learner, and never responds.
type unknownPeerCluster struct {
	*cluster
	logs *observer.ObservedLogs
}

func withUnknownPeer(t *testing.T, groups int, removed func(raftlog.GroupID, raftlog.ReplicaID) bool, f func(unknownPeerCluster)) {
	bubble(t, func(t *testing.T) {
		core, logs := observer.New(zap.WarnLevel)
		c := unknownPeerCluster{newCluster(t, 1, 3, groups), logs}
		c.config = func(cfg *raftlog.Config) {
			cfg.Logger = zap.New(core)
			cfg.Removed = removed
		}
		defer c.stopAll()
		c.startAll()

		for _, g := range c.groups {
			c.mustPropose(g, "first")
			c.addPeer(c.leader(g), g)
			change := raftlog.Change{Learners: []raftlog.ReplicaID{replicaOf(g, 4)}}
			require.NoError(t, c.leader(g).group(g).ChangeMembers(t.Context(), change))
		}
		f(c)
	})
}

// addPeer gives n the node of the learner.
func (c unknownPeerCluster) addPeer(n *node, g raftlog.GroupID) {
	peers := c.options(n, g, &ledger{}).Peers
	peers[replicaOf(g, 4)] = 4
	n.group(g).UpdatePeers(peers)
}

// changeLeaders moves each leadership to a replica that does not know the learner's node.
func (c unknownPeerCluster) changeLeaders() {
	for _, g := range c.groups {
		require.NoError(c.t, c.leader(g).group(g).Resign(c.t.Context()))
	}
}

func TestLeaderWarnsOnceOfAnUnknownPeer(t *testing.T) {
	withUnknownPeer(t, 1, nil, func(c unknownPeerCluster) {
		virtual.Sleep(40 * time.Second)
		require.Empty(c.t, c.logs.All(), "followers send nothing to the learner")

		c.changeLeaders()
		virtual.Sleep(31 * time.Second)
		require.Equal(c.t, 1, c.logs.Len())
		warning := c.logs.All()[0]
		require.Contains(c.t, warning.Message, "UpdatePeers")
		require.Equal(c.t, replicaOf(1, 4).String(), warning.ContextMap()["peer"])

		virtual.Sleep(40 * time.Second)
		require.Equal(c.t, 1, c.logs.Len())
	})
}

func TestUnknownPeersOfManyGroupsShareAWarning(t *testing.T) {
	withUnknownPeer(t, 9, nil, func(c unknownPeerCluster) {
		c.changeLeaders()
		virtual.Sleep(31 * time.Second)

		var groups int64
		for _, warning := range c.logs.All() {
			groups += warning.ContextMap()["groups"].(int64)
		}
		require.EqualValues(c.t, 9, groups)
		require.LessOrEqual(c.t, c.logs.Len(), len(c.nodes))
	})
}

// The map may lag behind the configuration, as it does when it comes from the metadata.
func TestNoWarningOfAPeerThatIsListedLate(t *testing.T) {
	withUnknownPeer(t, 1, nil, func(c unknownPeerCluster) {
		c.changeLeaders()
		leader := c.leader(1)
		for range 3 {
			leader.group(1).UpdatePeers(c.options(leader, 1, &ledger{}).Peers)
			virtual.Sleep(19 * time.Second)
			c.addPeer(leader, 1)
			virtual.Sleep(11 * time.Second)
		}
		require.Empty(c.t, c.logs.All())
	})
}

// The map may drop a replica before the configuration does, as after a canceled move.
func TestNoWarningOfARemovedPeer(t *testing.T) {
	removed := func(g raftlog.GroupID, r raftlog.ReplicaID) bool { return r == replicaOf(g, 4) }
	withUnknownPeer(t, 1, removed, func(c unknownPeerCluster) {
		c.changeLeaders()
		virtual.Sleep(40 * time.Second)
		require.Empty(c.t, c.logs.All())
	})
}
