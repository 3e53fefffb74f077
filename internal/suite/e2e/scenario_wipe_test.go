//go:build integration

package e2e

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
)

// nodeIDsOf returns the node IDs with a name in the metadata of member at.
func nodeIDsOf(c *testcluster.Cluster, at, i int) (ids []stele.NodeID) {
	for _, m := range c.Node(at).Members() {
		if m.Name == c.Member(i).Name {
			ids = append(ids, m.Node)
		}
	}
	return ids
}

// A disk is lost while replicas of the same partitions move to a new node. The moves do not wait
// for the lost replicas, which are then replaced.
//
// Property: R21
func TestADiskIsLostWhilePartitionsMove(t *testing.T) {
	longtest.Skip(t)
	testcluster.Run(t, testcluster.Options{Seed: 62}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		mustCreate(c, 0, "orders", 4)
		l := c.NewLedger("orders")
		load := l.StartLoad(1, 4, 100*time.Millisecond)
		c.Sleep(5 * time.Second) // the cluster's version is raised
		const wiped = 2
		old := c.Node(wiped).Status().Node
		c.PowerLoss(wiped)
		c.Wipe(wiped)
		c.Start(wiped)
		c.Start(c.Add())
		c.Eventually(func() bool { return c.Node(0).Readiness().Ready() && c.Node(wiped).Readiness().Ready() }, "it is taken in")
		c.Eventually(func() bool { now := nodeIDsOf(c, 0, wiped); return len(now) == 1 && now[0] != old }, "its old life is over")
		c.Eventually(func() bool {
			at, err := c.Node(0).DescribeCluster(t.Context())
			return err == nil && len(at.Moves) == 0
		}, "nothing moves any more")
		load.Stop()
		for i := range c.Size() {
			require.Equal(t, 3, holds(c, i, "orders"), "of 12 replicas on 4 nodes")
			l.Verify(i)
		}
	})
}

// A disk is lost before the cluster has reached the newest version. The version
// announced by the wiped node counts for its predecessor.
//
// Property: J17, C9
func TestADiskIsLostBeforeTheVersionIsRaised(t *testing.T) {
	k := &versionLimits{versions: map[string]uint64{"node-3": metastore.OldestVersion}}
	testcluster.Run(t, testcluster.Options{Seed: 67, Config: k.config}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		c.Sleep(20 * time.Second)
		require.EqualValues(t, metastore.OldestVersion, version(c, 0))
		c.PowerLoss(2)
		c.Wipe(2)
		c.Sleep(3 * time.Minute)
		require.EqualValues(t, metastore.OldestVersion, version(c, 0), "it may come back as it was")
		k.versions = nil
		c.Start(2)
		c.Eventually(func() bool { return c.Node(2).Readiness().Ready() }, "it is taken in")
		c.Eventually(func() bool { return version(c, 0) == metastore.NewestVersion }, "the version rises")
		c.Eventually(func() bool { return len(nodeIDsOf(c, 0, 2)) == 1 }, "its old life is over")
	})
}
