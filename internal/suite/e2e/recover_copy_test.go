//go:build integration

package e2e

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// awaitQuarantine waits until member i has something of a topic in quarantine.
func awaitQuarantine(c *testcluster.Cluster, i int, of stele.Topic) (found stele.Quarantined) {
	c.T.Helper()
	c.Eventually(func() bool {
		all, err := c.Node(i).Quarantine(c.T.Context())
		require.NoError(c.T, err)
		for _, found = range all {
			if found.Incarnation == of.Incarnation {
				return true
			}
		}
		return false
	}, "it is in quarantine")
	return found
}

// A replica is moved off a node that is down, and then all current replicas are lost. The stale
// copy cannot be served but holds the only records. It is quarantined, with the entries that were
// only in its journal, and outlasts the topic's deletion.
//
// Property: R33, M5
func TestAnOldCopyOfALostPartitionIsHeld(t *testing.T) {
	config := func(cfg *stele.Config) { cfg.NoRebalance = true }
	testcluster.Run(t, testcluster.Options{Nodes: 5, Seed: 9, Config: config}, func(c *testcluster.Cluster) {
		t, ctx := c.T, c.T.Context()
		c.StartAll()
		c.Eventually(func() bool { return version(c, 0) == metastore.NewestVersion }, "the version is raised")
		orders, err := c.Node(0).CreateTopic(ctx, "orders", stele.TopicConfig{Partitions: 1, Replicas: 3})
		require.NoError(t, err)
		var want []string
		for n := range 20 {
			want = append(want, produceTo(c, 0, "orders", 0, n))
		}
		free, old := []int{0, 1, 2, 3, 4}, 0
		for _, r := range orders.Partitions[0].Replicas {
			old = int(r.Node) - 1
			free = slices.DeleteFunc(free, func(i int) bool { return i == old })
		}
		target, witness := free[0], free[1]
		c.Sleep(time.Second)
		produceTo(c, 0, "orders", 0, 20) // with it each journal is told that the others are committed
		c.Sleep(time.Second)
		c.Kill(old)
		c.Member(old).FS = c.Member(old).FS.Image(simfs.Strict) // power is lost, and all that was not synced
		c.Sleep(5 * time.Second)
		require.NoError(t, c.Node(witness).MoveReplica(ctx, stele.TopicPartition{Topic: "orders"}, c.Member(old).Name, c.Member(target).Name))
		c.Eventually(func() bool {
			cluster, err := c.Node(witness).DescribeCluster(ctx)
			return err == nil && len(cluster.Moves) == 0
		}, "it has moved")
		c.Sleep(time.Second)
		c.PowerLossAll()

		require.NotEmpty(t, recoverFrom(c, old, witness).Lost)
		c.Start(old)
		c.Start(witness)
		c.WaitReady()
		held := awaitQuarantine(c, old, orders)
		require.Equal(t, storage.ReasonLonger, held.Reason.Kind)
		restore := stele.RestoreConfig{Dirs: []string{held.Dir}, Topic: "back", Config: stele.TopicConfig{Partitions: 1, Replicas: 1}}
		require.NoError(t, c.Node(witness).EndHold(ctx, 1))
		require.NoError(t, c.Node(witness).DeleteTopic(ctx, "orders"))
		c.Sleep(2 * time.Minute)
		_, err = c.Node(old).RestoreQuarantined(ctx, restore)
		require.NoError(t, err)
		got := readAll(c, old, "back", 0)
		require.Equal(t, want, got[:min(len(got), len(want))])
	})
}
