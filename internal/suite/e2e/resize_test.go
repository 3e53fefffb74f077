//go:build integration

package e2e

import (
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
)

var resizeSeeds = flag.Uint64("resize-seeds", 1, "number of seeds for TestResizeUnderFaults")

// awaitPlaced waits until no partition is moving, including those of system topics,
// and each has that many replicas and satisfies ok, which may be nil.
func awaitPlaced(c *testcluster.Cluster, at, replicas int, ok func(metastore.Partition) bool) {
	c.T.Helper()
	meta := internalsOf(c.Node(at)).Meta
	c.Eventually(func() bool { return meta.Barrier(c.T.Context()) == nil }, "the metadata is current")
	c.Eventually(func() bool {
		for _, t := range meta.Topics() {
			for _, p := range t.Partitions {
				var assigned []stele.ReplicaID
				for _, a := range p.Replicas {
					assigned = append(assigned, a.Replica)
				}
				slices.Sort(assigned)
				voters := slices.Sorted(slices.Values(c.Conf(p.Group).Voters))
				if p.Target != nil || len(assigned) != replicas || !slices.Equal(assigned, voters) || ok != nil && !ok(p) {
					return false
				}
			}
		}
		return true
	}, fmt.Sprintf("every partition is placed on %d nodes", replicas))
}

func TestResizeFollowsTheCluster(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
		t, ctx := c.T, c.T.Context()
		c.Start(0)
		mustCreate(c, 0, "orders", 2) // before the cluster has agreed on its version
		_, err := internalsOf(c.Node(0)).Meta.SystemTopic(ctx, "+test", 1)
		require.NoError(t, err)
		l := c.NewLedger("orders")
		load := l.StartLoad(1, 2, 500*time.Millisecond)
		c.Start(c.Add())
		c.Start(c.Add())
		c.WaitReady()
		awaitPlaced(c, 0, 3, nil)
		c.Eventually(func() bool { return len(c.Node(0).Status().Metadata.Conf.Voters) == 3 }, "all nodes vote")
		load.Stop()
		for i := range 2 {
			_, err := c.Node(2).Decommission(ctx, c.Member(i).Name, stele.DecommissionOptions{Force: true})
			require.NoError(t, err)
			c.Eventually(func() bool { return len(c.Node(2).Members()) == 2-i }, "the node is removed")
			awaitPlaced(c, 2, 2-i, nil)
		}
		l.Verify(2)
	})
}

func TestSystemTopicsAreHidden(t *testing.T) {
	var created atomic.Int32
	config := func(cfg *stele.Config) { cfg.Events.TopicCreated = func(stele.Topic) { created.Add(1) } }
	testcluster.Run(t, testcluster.Options{Nodes: 1, Config: config}, func(c *testcluster.Cluster) {
		t, ctx := c.T, c.T.Context()
		c.StartAll()
		mustCreate(c, 0, "orders", 1)
		var creators sync.WaitGroup
		var topics [2]stele.Topic
		var errs [2]error
		for i := range topics {
			creators.Go(func() { topics[i], errs[i] = internalsOf(c.Node(0)).Meta.SystemTopic(ctx, "+test", 1) })
		}
		creators.Wait()
		require.Zero(t, errs)
		require.Equal(t, topics[0], topics[1])
		c.Sleep(time.Second)
		require.EqualValues(t, 1, created.Load())

		c.Kill(0)
		c.StartAll()
		n := c.Node(0)
		c.Eventually(func() bool { return n.Status().Partitions[0].Readable }, "the system partition reopens")
		listed, err := n.ListTopics(ctx)
		require.NoError(t, err)
		require.Len(t, listed, 1)
		require.Equal(t, listed, n.Topics())
		p, err := n.NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		defer p.Close(ctx)
		refused := func(_ any, err error) { t.Helper(); require.ErrorAs(t, err, new(*stele.InvalidError)) }
		refused(n.CreateTopic(ctx, "+other", stele.TopicConfig{}))
		refused(n.DescribeTopic(ctx, "+test"))
		refused(p.Produce(ctx, "+test", stele.Record{}))
		refused(n.NewReader(ctx, stele.TopicPartition{Topic: "+test"}, stele.FromStart()))
		refused(n.AddPartitions(ctx, "+test", 2))
		refused(n.SetReplicas(ctx, "+test", 1))
		refused(nil, n.DeleteTopic(ctx, "+test"))
	})
}

func TestResizeIsNoticedByOpenProducers(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		t, ctx := c.T, c.T.Context()
		c.StartAll()
		mustCreate(c, 0, "orders", 1)
		mustCreate(c, 0, "other", 1) // takes the next group ID
		p, err := c.Node(1).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		defer p.Close(ctx)
		for _, total := range []uint32{1, 3, 4} {
			_, err := c.Node(0).AddPartitions(ctx, "orders", total)
			require.NoError(t, err)
			c.Eventually(func() bool { return len(partitions(c, 1, "orders")) == int(total) }, "the producer's node knows")
			for key := range byte(8) {
				at, err := p.Produce(ctx, "orders", stele.Record{Key: []byte{key}})
				require.NoError(t, err)
				require.Equal(t, stele.PartitionOf([]byte{key}, total), at[0].Partition)
			}
		}
		require.NoError(t, c.Node(2).DeleteTopic(ctx, "orders", stele.WithGrace(time.Hour)))
		_, err = c.Node(2).AddPartitions(ctx, "orders", 5)
		require.ErrorAs(t, err, new(*stele.TopicRetiredError))
		_, err = c.Node(2).UndeleteTopic(ctx, "orders")
		require.NoError(t, err)
		_, err = c.Node(2).AddPartitions(ctx, "orders", 5)
		require.NoError(t, err)
		_, err = p.ProduceTo(ctx, "orders", 4, stele.Record{})
		require.NoError(t, err)
		require.NoError(t, c.Node(2).DeleteTopic(ctx, "orders"))
	})
}

func TestRebuildAfter(t *testing.T) {
	for name, tc := range map[string]struct {
		config   func(*stele.Config)
		after    time.Duration
		rebuilds bool
	}{
		"configured":  {func(*stele.Config) {}, 10 * time.Second, true},
		"default":     {func(cfg *stele.Config) { cfg.RebuildAfter = 0 }, 15 * time.Minute, true},
		"negative":    {func(cfg *stele.Config) { cfg.RebuildAfter = -1 }, time.Minute, false},
		"NoRebalance": {func(cfg *stele.Config) { cfg.NoRebalance = true }, time.Minute, false},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "configured" {
				longtest.Skip(t)
			}
			config := func(cfg *stele.Config) { cfg.RebuildAfter = 10 * time.Second; tc.config(cfg) }
			testcluster.Run(t, testcluster.Options{Nodes: 4, Config: config}, func(c *testcluster.Cluster) {
				c.StartAll()
				mustCreate(c, 0, "orders", 2)
				l := c.NewLedger("orders")
				load := l.StartLoad(1, 2, time.Second)
				c.Sleep(5 * time.Second)
				load.Stop()
				before, dead := partitions(c, 1, "orders"), c.Node(0).Status().Node
				c.PowerLoss(0)
				c.Eventually(func() bool { return deadFor(c, 1, dead) }, "the node is marked dead")
				c.Sleep(tc.after - time.Second)
				require.Equal(c.T, before, partitions(c, 1, "orders"))
				if tc.rebuilds {
					awaitPlaced(c, 1, 3, func(p metastore.Partition) bool { _, on := p.On(dead); return !on })
					c.Start(0)
					c.WaitReady()
					l.Verify(0)
				}
			})
		})
	}
}

func TestZonesSpreadReplicas(t *testing.T) {
	zones := map[string]string{"node-1": "east", "node-2": "east", "node-3": "west"}
	config := func(cfg *stele.Config) { cfg.Zone = zones[cfg.Name] }
	testcluster.Run(t, testcluster.Options{Config: config}, func(c *testcluster.Cluster) {
		c.StartAll()
		spread := func(p metastore.Partition) bool {
			zone := func(i int) string { return zones[c.Member(int(p.Replicas[i].Node)-1).Name] }
			return zone(0) != zone(1)
		}
		orders, err := c.Node(0).CreateTopic(c.T.Context(), "orders", stele.TopicConfig{Partitions: 3, Replicas: 2})
		require.NoError(c.T, err)
		for _, p := range orders.Partitions {
			require.True(c.T, spread(p), "partition %d", p.Index)
		}
		c.Close(1)
		zones["node-2"] = "west"
		c.Start(1)
		awaitPlaced(c, 0, 2, spread)
	})
}

// No acknowledged record is lost or duplicated, and the raft groups end up as the
// metadata describes them.
func TestResizeUnderFaults(t *testing.T) {
	longtest.SkipSlow(t)
	for seed := range *resizeSeeds {
		testcluster.Run(t, testcluster.Options{Nodes: 4, Seed: seed}, func(c *testcluster.Cluster) {
			r := rand.New(rand.NewPCG(seed, 0))
			c.StartAll()
			mustCreate(c, 0, "orders", 1)
			l := c.NewLedger("orders")
			replicas := 3
			for round := range 6 {
				total, at, victim := 1+round/2, r.IntN(4), r.IntN(4)
				replicas = 1 + (replicas+r.IntN(3))%4
				c.Eventually(func() bool {
					ctx, cancel := context.WithTimeout(c.T.Context(), 10*time.Second)
					defer cancel()
					_, err := c.Node(at).AddPartitions(ctx, "orders", uint32(total))
					if err == nil {
						_, err = c.Node(at).SetReplicas(ctx, "orders", uint32(replicas))
					}
					return err == nil
				}, "the topic is resized")
				load := l.StartLoad(1, total, 300*time.Millisecond)
				c.Sleep(time.Duration(150+r.IntN(1000)) * time.Millisecond)
				fault := [][2]func(int){{c.Kill, c.Start}, {c.PowerLoss, c.Start}, {c.Isolate, c.Rejoin}}[r.IntN(3)]
				fault[0](victim)
				c.Sleep(time.Duration(r.IntN(4000)) * time.Millisecond)
				fault[1](victim)
				c.WaitReady()
				load.Stop()
			}
			awaitPlaced(c, 0, replicas, nil)
			require.NotZero(c.T, l.Acked())
			for i := range 4 {
				l.Verify(i)
			}
		})
	}
}

// A replica that was to stay dies as the removal begins. Removing the planned one
// would leave the partition without a quorum.
func TestResizeRemovesTheReplicaThatDied(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		c.StartAll()
		mustCreate(c, 0, "orders", 1)
		c.Eventually(func() bool { return internalsOf(c.Node(0)).Meta.ClusterVersion() >= 4 }, "version 4")
		dead := partitions(c, 0, "orders")[0].Replicas[0].Node
		alive := int(dead) % 3
		c.Kill(int(dead) - 1)
		c.Sleep(5 * time.Second)
		_, err := c.Node(alive).SetReplicas(c.T.Context(), "orders", 2)
		require.NoError(c.T, err)
		awaitPlaced(c, alive, 2, func(p metastore.Partition) bool { _, on := p.On(dead); return !on })
	})
}
