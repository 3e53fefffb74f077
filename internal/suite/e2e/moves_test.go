//go:build integration

package e2e

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
)

// partitions returns a topic's partitions in the metadata of member at.
func partitions(c *testcluster.Cluster, at int, topic string) []metastore.Partition {
	c.T.Helper()
	info, err := c.Node(at).DescribeTopic(c.T.Context(), topic)
	require.NoError(c.T, err)
	return info.Partitions
}

// moving counts a topic's moves in progress.
func moving(c *testcluster.Cluster, at int, topic string) (n int) {
	for _, p := range partitions(c, at, topic) {
		if p.Target != nil {
			n++
		}
	}
	return n
}

// generations sums how often assignments of a topic changed.
func generations(c *testcluster.Cluster, at int, topic string) (n uint64) {
	for _, p := range partitions(c, at, topic) {
		n += p.Generation
	}
	return n
}

// on counts the replicas of a topic that a node has by the metadata.
func on(c *testcluster.Cluster, at int, topic string, node stele.NodeID) (n int) {
	for _, p := range partitions(c, at, topic) {
		if _, holds := p.On(node); holds {
			n++
		}
	}
	return n
}

func deadFor(c *testcluster.Cluster, at int, node stele.NodeID) bool {
	for _, m := range c.Node(at).Members() {
		if m.Node == node {
			return m.Liveness.Dead
		}
	}
	return false
}

// A new node dies while replicas move to it. The moves are canceled two minutes after it is
// marked dead. It returns and gets its share, after which no leader plans further moves. When it
// dies again, it keeps its replicas until an operator removes it.
//
// Property: M1, M2, M3
func TestANodeDiesWhilePartitionsMoveToIt(t *testing.T) {
	longtest.Skip(t)
	testcluster.Run(t, testcluster.Options{Seed: 41}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		mustCreate(c, 0, "orders", 5) // 15 replicas: four nodes cannot have as many each
		before := partitions(c, 0, "orders")
		l := c.NewLedger("orders")
		load := l.StartLoadOn(0, 1, 5, 200*time.Millisecond)
		fourth := c.Add()
		c.Start(fourth)
		for moving(c, 0, "orders") < 2 {
			c.Sleep(20 * time.Millisecond)
		}
		c.PowerLoss(fourth)
		id := c.Node(0).Members()[3].Node
		c.Eventually(func() bool { return deadFor(c, 0, id) }, "it is marked dead")
		died := time.Now()
		left := moving(c, 0, "orders")
		require.Positive(t, left)
		c.Sleep(115 * time.Second)
		require.Equal(t, left, moving(c, 0, "orders"), "they are waited for")
		c.Eventually(func() bool { return moving(c, 0, "orders") == 0 }, "they are given up")
		require.InDelta(t, 2*time.Minute, time.Since(died), float64(10*time.Second))
		for i, p := range partitions(c, 0, "orders") {
			if _, moved := p.On(id); !moved { // one may have been swapped just before
				require.Equal(t, before[i].Replicas, p.Replicas)
			}
		}

		c.Start(fourth)
		c.Eventually(func() bool { return on(c, 0, "orders", id) == 3 && moving(c, 0, "orders") == 0 }, "it gets its share")
		load.Stop()
		l.Verify(fourth)
		settled := generations(c, 0, "orders")
		led := c.MetadataLeader()
		c.PowerLoss(led)
		other := (led + 1) % 3
		c.Eventually(func() bool { _, err := c.Node(other).DescribeCluster(t.Context()); return err == nil }, "another one leads")
		c.Start(led)
		c.Sleep(20 * time.Second)
		require.Equal(t, settled, generations(c, other, "orders"), "planned again, to no effect")

		load = l.StartLoadOn(0, 1, 5, 200*time.Millisecond)
		c.PowerLoss(fourth)
		c.Eventually(func() bool { return deadFor(c, 0, id) }, "it is marked dead")
		c.Sleep(5 * time.Minute)
		require.Equal(t, settled, generations(c, 0, "orders"), "nobody said that it will not return")
		_, err := c.Node(0).Decommission(t.Context(), c.Member(fourth).Name, stele.DecommissionOptions{Force: true})
		require.NoError(t, err)
		c.Eventually(func() bool { return len(c.Node(0).Members()) == 3 }, "it is out")
		require.Zero(t, on(c, 0, "orders", id))
		for _, p := range partitions(c, 0, "orders") {
			require.Len(t, p.Replicas, 3)
		}
		acked := l.Acked()
		c.Eventually(func() bool { return l.Acked() > acked+20 }, "the others go on")
		load.Stop()
		for i := range 3 {
			l.Verify(i)
		}
	})
}

// A voter that is down does not block another node's decommission, even in partitions that they
// share.
//
// Property: D1, R21
func TestANodeLeavesWhileAnotherOneIsDown(t *testing.T) {
	longtest.Skip(t)
	testcluster.Run(t, testcluster.Options{Seed: 43}, func(c *testcluster.Cluster) {
		t := c.T
		_, l, load := startFourVoters(c)
		fifth := c.Add()
		c.Start(fifth)
		c.WaitReady()
		c.Eventually(func() bool { return seat(c, 0, fifth) == stele.SeatVoter }, "it gets a vote")
		c.Eventually(func() bool { return moving(c, 0, "orders") == 0 }, "partitions are where they are to be")
		leaver := (c.MetadataLeader() + 1) % 5
		down, at := (leaver+1)%5, (leaver+2)%5
		c.PowerLoss(down)
		d, err := c.Node(at).Decommission(t.Context(), c.Member(leaver).Name, stele.DecommissionOptions{WhenPossible: true})
		require.NoError(t, err)
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
		defer cancel()
		require.NoError(t, d.Wait(ctx))
		c.Start(down)
		c.Eventually(func() bool { return c.Node(down).Readiness().Ready() }, "the other one is back")
		load.Stop()
		l.Verify(down)
		l.Verify(at)
	})
}

// MoveReplica rebuilds a dead node's replica elsewhere. The dead node stays a member, and the
// partition is fully replicated.
//
// Property: M2
func TestAReplicaOfADeadNodeIsMovedByAPerson(t *testing.T) {
	longtest.Skip(t)
	testcluster.Run(t, testcluster.Options{Nodes: 4, Seed: 44, Config: func(cfg *stele.Config) { cfg.NoRebalance = true }}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		mustCreate(c, 0, "orders", 1)
		l := c.NewLedger("orders")
		load := l.StartLoad(1, 1, 50*time.Millisecond)
		c.Sleep(5 * time.Second) // the cluster's version is raised
		member := func(node stele.NodeID) int { return int(node) - 1 }
		replicas := partitions(c, 0, "orders")[0].Replicas
		free := 0
		for slices.ContainsFunc(replicas, func(a metastore.Assignment) bool { return member(a.Node) == free }) {
			free++
		}
		dead := member(replicas[2].Node)
		name := func(i int) string { return c.Member(i).Name }
		of := stele.TopicPartition{Topic: "orders"}
		ctx, at := t.Context(), c.Node(member(replicas[0].Node))
		require.ErrorIs(t, at.MoveReplica(ctx, of, name(free), name(dead)), stele.ErrRefused, "it has none")
		require.ErrorIs(t, at.MoveReplica(ctx, of, name(dead), name(member(replicas[1].Node))), stele.ErrReplicaExists)
		var nobody *stele.NoMemberError
		require.ErrorAs(t, at.MoveReplica(ctx, of, name(dead), "nobody"), &nobody)

		c.PowerLoss(dead)
		c.Eventually(func() bool { return deadFor(c, member(replicas[0].Node), replicas[2].Node) }, "it is dead")
		require.NoError(t, at.MoveReplica(ctx, of, name(dead), name(free)))
		c.Eventually(func() bool { return holds(c, free, "orders") == 1 && moving(c, free, "orders") == 0 }, "the copy is there")
		require.Len(t, c.Node(free).Members(), 4)
		require.ErrorIs(t, at.MoveReplica(ctx, of, name(free), name(dead)), stele.ErrMemberDead)
		load.Stop()
		l.Verify(free)
	})
}

// A move takes leadership from its old replica, and a voter with a full disk declines it.
func TestAMoveBesideFullDisksBlocksNoWrites(t *testing.T) {
	config := func(cfg *stele.Config) { cfg.Tick, cfg.NoRebalance = 100*time.Millisecond, true }
	testcluster.Run(t, testcluster.Options{Nodes: 4, Config: config}, func(c *testcluster.Cluster) {
		t, ctx := c.T, c.T.Context()
		startAtNewestVersion(c)
		mustCreate(c, 0, "orders", 1)
		p, orders := partitions(c, 0, "orders")[0], stele.TopicPartition{Topic: "orders"}
		hosts := c.Hosts(p.Group, []stele.ReplicaID{p.Replicas[0].Replica, p.Replicas[1].Replica, p.Replicas[2].Replica})
		leader, spare := hosts[0], 0+1+2+3-hosts[0]-hosts[1]-hosts[2]
		require.NoError(t, c.Node(leader).TransferLeadership(ctx, orders, c.Member(leader).Name))
		fill(c, hosts[1], 200<<20)
		fill(c, hosts[2], 200<<20)
		c.Sleep(10 * time.Second)
		require.NoError(t, c.Node(leader).MoveReplica(ctx, orders, c.Member(leader).Name, c.Member(spare).Name))
		producer, err := c.Node(leader).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		defer producer.Close(ctx)
		for range 10 {
			c.Sleep(2 * time.Second)
			require.NoError(t, testcluster.Persist(5*time.Second, func(ctx context.Context) error {
				return errOf(producer.Produce(ctx, "orders", stele.Record{Value: []byte("v")}))
			}))
		}
		c.Eventually(func() bool { return on(c, spare, "orders", memberAt(c, 0, leader).Node) == 0 }, "the new replica takes over, though the disks stay full")
	})
}
