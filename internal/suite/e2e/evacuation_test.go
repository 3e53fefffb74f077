//go:build integration

package e2e

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
)

// addInSync starts new members and waits until they have their votes and replicas.
func addInSync(c *testcluster.Cluster, count int) {
	for range count {
		c.Start(c.Add())
	}
	for i := c.Size() - count; i < c.Size(); i++ {
		require.NoError(c.T, testcluster.Persist(2*time.Minute, c.Node(i).WaitInSync))
	}
}

// markDisposable records that member i is disposable, with the given departure.
func markDisposable(c *testcluster.Cluster, i int, departure stele.Departure) {
	meta := internalsOf(c.Node(i)).Meta
	m, _ := meta.Member(c.Node(i).Status().Node)
	m.Liveness.Disposable = true
	m.Liveness.Departure = departure
	c.Eventually(func() bool { return meta.ChangeMember(c.T.Context(), meta.Members(), m) == nil }, "it is marked")
}

// startDisposable starts members that are all disposable, and waits until the metadata says so. Until then,
// placement takes some for fixed ones and prefers those.
func startDisposable(c *testcluster.Cluster) {
	startAtNewestVersion(c)
	fixed := func(m stele.Member) bool { return !m.Liveness.Disposable }
	c.Eventually(func() bool { return !slices.ContainsFunc(c.Node(0).Members(), fixed) }, "all are marked")
}

func TestWaitingDecommissionsKeepEveryCopy(t *testing.T) {
	longtest.SkipSlow(t)
	testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
		t, ctx := c.T, c.T.Context()
		startAtNewestVersion(c)
		mustCreate(c, 0, "orders", 3)
		_, err := internalsOf(c.Node(0)).Meta.SystemTopic(ctx, "+test", 1)
		require.NoError(t, err)
		addInSync(c, 2)
		awaitPlaced(c, 0, 3, nil)

		for i := range 3 {
			decommission(ctx, c, 0, i, stele.DecommissionOptions{WhenPossible: true})
		}
		c.Sleep(10 * time.Second)
		awaitPlaced(c, 0, 3, nil)
		for _, progress := range c.Node(0).Decommissions() {
			require.NotEmpty(t, progress.Blocked)
		}

		c.Kill(2)
		c.Sleep(45 * time.Second)
		awaitPlaced(c, 0, 3, nil)

		c.Start(2)
		addInSync(c, 1)
		c.Eventually(func() bool { return len(c.Node(3).Members()) == 3 }, "one new node lets one member leave")
		awaitPlaced(c, 3, 3, nil)
	})
}

func TestDisposableReplicasAreRebuiltWithinTwoMinutes(t *testing.T) {
	longtest.SkipSlow(t)
	for _, after := range []time.Duration{0, 15 * time.Minute} {
		config := func(cfg *stele.Config) {
			cfg.Disposable = true
			cfg.RebuildAfter = after
		}
		testcluster.Run(t, testcluster.Options{Nodes: 4, Config: config}, func(c *testcluster.Cluster) {
			startDisposable(c)
			mustCreate(c, 0, "orders", 4)
			victim := c.MetadataLeader()
			id := memberAt(c, 0, victim).Node
			markDisposable(c, victim, stele.Stays)

			c.PowerLoss(victim)
			deadline := time.Now().Add(2 * time.Minute)
			c.Sleep(45 * time.Second)
			require.Equal(c.T, 3, on(c, (victim+1)%4, "orders", id))

			// The next leader has not seen how long the member has been dead.
			for i := 1; i < 4; i++ {
				c.Kill((victim + i) % 4)
				c.Start((victim + i) % 4)
			}
			c.Sleep(time.Until(deadline))
			require.Equal(c.T, after == 0, on(c, (victim+1)%4, "orders", id) == 0)
		})
	}
}

// All slots are taken by moves to a node that has died. Half of them are in partitions of the node that stops.
func TestHandOverDoesNotWaitForADeadDestination(t *testing.T) {
	longtest.SkipSlow(t)
	config := func(cfg *stele.Config) {
		cfg.NoRebalance = true
		cfg.Disposable = true // beside fixed nodes, one would get no sole replica
	}
	testcluster.Run(t, testcluster.Options{Nodes: 4, Config: config}, func(c *testcluster.Cluster) {
		t, ctx := c.T, c.T.Context()
		startDisposable(c)
		orders, err := c.Node(0).CreateTopic(ctx, "orders", stele.TopicConfig{Partitions: 2 * metastore.MaxMoves, Replicas: 1})
		require.NoError(t, err)

		c.PowerLoss(3)
		for _, p := range orders.Partitions {
			if from := int(p.Replicas[0].Node) - 1; from < 2 {
				at := stele.TopicPartition{Topic: "orders", Partition: p.Index}
				require.NoError(t, c.Node(0).MoveReplica(ctx, at, c.Member(from).Name, c.Member(3).Name))
			}
		}
		id := memberAt(c, 0, 1).Node
		markDisposable(c, 1, stele.Drains)

		c.Sleep(20 * time.Second)
		require.Zero(t, on(c, 0, "orders", id))
		active, stuck := movesAt(c, 0)
		require.Equal(t, [2]int{0, metastore.MaxMoves / 2}, [2]int{active, stuck})
	})
}
