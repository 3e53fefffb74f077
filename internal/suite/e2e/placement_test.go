//go:build integration

package e2e

import (
	"fmt"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic/statuspage"
)

// memberAt returns member i as member at knows it.
func memberAt(c *testcluster.Cluster, at, i int) (m stele.Member) {
	for _, known := range c.Node(at).Members() {
		if known.Name == c.Member(i).Name {
			m = known
		}
	}
	return m
}

func statusPageOf(n *stele.Node) string {
	page := httptest.NewRecorder()
	statuspage.Handler(n).ServeHTTP(page, httptest.NewRequest("GET", "/", nil))
	return page.Body.String()
}

func movesAt(c *testcluster.Cluster, at int) (active, stuck int) {
	cluster, err := c.Node(at).DescribeCluster(c.T.Context())
	require.NoError(c.T, err)
	for _, m := range cluster.Moves {
		if m.Target.Stuck {
			stuck++
		}
	}
	return len(cluster.Moves) - stuck, stuck
}

func TestUndialableJoinerCostsNothing(t *testing.T) {
	for _, nodes := range []int{1, 3} {
		var blocked sync.Map
		config := func(cfg *stele.Config) {
			cfg.Transport = testcluster.Firewall{Transport: cfg.Transport, Blocked: &blocked}
		}
		testcluster.Run(t, testcluster.Options{Nodes: nodes, Config: config}, func(c *testcluster.Cluster) {
			t := c.T
			startAtNewestVersion(c)
			mustCreate(c, 0, "before", 4)
			joiner := c.Add()
			blocked.Store(c.Member(joiner).Addr, true)
			c.Start(joiner)
			c.Eventually(func() bool { return memberAt(c, 0, joiner).Node != 0 }, "it is admitted")
			id := memberAt(c, 0, joiner).Node
			mustCreate(c, 0, "orders", 8)
			c.Sleep(10 * time.Second)
			require.Zero(t, on(c, 0, "orders", id))
			require.Zero(t, generations(c, 0, "before")+generations(c, 0, "orders"), "a move has started")
			require.Equal(t, stele.ImpairedNeverReached, memberAt(c, 0, joiner).Liveness.Impairment)
			require.Contains(t, c.Node(joiner).Readiness().Reason, "so it gets no replicas")
			require.Contains(t, statusPageOf(c.Node(0)), "It gets no new replicas: never reached.")

			blocked.Clear()
			c.Eventually(func() bool { return on(c, 0, "orders", id) > 0 }, "it gets replicas")
		})
	}
}

func TestPlacementAvoidsImpairedNodes(t *testing.T) {
	longtest.SkipSlow(t)
	var blocked sync.Map
	for _, test := range []struct {
		want   stele.Impairment
		impair func(c *testcluster.Cluster, i int) (repair func())
	}{
		{stele.ImpairedUnreachable, func(c *testcluster.Cluster, i int) func() {
			blocked.Store(c.Member(i).Addr, true)
			return blocked.Clear
		}},
		{stele.ImpairedDiskFull, func(c *testcluster.Cluster, i int) func() {
			fill(c, i, 256<<10)
			return func() { c.Member(i).FS.SetSize(0) }
		}},
		{stele.ImpairedDiskFailing, func(c *testcluster.Cluster, i int) func() {
			repaired := make(chan struct{})
			c.Member(i).FS.SetHook(func(op simfs.Op) error {
				if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") {
					<-repaired
				}
				return nil
			})
			return sync.OnceFunc(func() { close(repaired) })
		}},
	} {
		t.Run(test.want.String(), func(t *testing.T) {
			config := func(cfg *stele.Config) {
				cfg.Transport, cfg.DiskReserve = testcluster.Firewall{Transport: cfg.Transport, Blocked: &blocked}, 1<<20
			}
			testcluster.Run(t, testcluster.Options{Nodes: 4, Config: config}, func(c *testcluster.Cluster) {
				t := c.T
				startAtNewestVersion(c)
				id := memberAt(c, 0, 3).Node
				repair := test.impair(c, 3)
				defer repair()
				c.Sleep(15 * time.Second)
				require.Equal(t, test.want, memberAt(c, 0, 3).Liveness.Impairment)
				mustCreate(c, 0, "orders", 4)
				c.Sleep(2 * time.Second)
				require.Zero(t, on(c, 0, "orders", id)+int(generations(c, 0, "orders")))

				wide, err := c.Node(0).CreateTopic(t.Context(), "wide", stele.TopicConfig{Partitions: 4, Replicas: 4})
				require.NoError(t, err, "it makes up the number")
				for _, p := range wide.Partitions {
					require.NotEqual(t, id, p.Replicas[0].Node)
				}
				repair()
				c.Eventually(func() bool { return on(c, 0, "orders", id) > 0 }, "it gets replicas")
			})
		})
	}
}

func TestUndialableMemberIsRebuilt(t *testing.T) {
	longtest.Skip(t)
	var blocked sync.Map
	config := func(cfg *stele.Config) {
		cfg.Transport, cfg.RebuildAfter = testcluster.Firewall{Transport: cfg.Transport, Blocked: &blocked}, time.Minute
	}
	testcluster.Run(t, testcluster.Options{Nodes: 4, Config: config}, func(c *testcluster.Cluster) {
		startAtNewestVersion(c)
		mustCreate(c, 0, "orders", 4)
		id := memberAt(c, 0, 3).Node
		blocked.Store(c.Member(3).Addr, true)
		c.Sleep(80 * time.Second)
		require.Equal(c.T, 3, on(c, 0, "orders", id))
		c.Sleep(40 * time.Second)
		require.Zero(c.T, on(c, 0, "orders", id))
	})
}

// holdsAll reports whether all these nodes have a replica of p.
func holdsAll(p metastore.Partition, nodes ...stele.NodeID) bool {
	return !slices.ContainsFunc(nodes, func(node stele.NodeID) bool {
		return !slices.ContainsFunc(p.Replicas, func(a metastore.Assignment) bool { return a.Node == node })
	})
}

func TestNoMoveStartsWithoutAMajority(t *testing.T) {
	longtest.Skip(t)
	config := func(cfg *stele.Config) { cfg.RebuildAfter = time.Minute }
	testcluster.Run(t, testcluster.Options{Nodes: 5, Config: config}, func(c *testcluster.Cluster) {
		t := c.T
		startAtNewestVersion(c)
		mustCreate(c, 0, "orders", longtest.Pick[uint32](20, 100))
		a, b := memberAt(c, 0, 3).Node, memberAt(c, 0, 4).Node
		c.PowerLoss(3)
		c.PowerLoss(4)
		c.Sleep(10 * time.Second)
		c.Start(c.Add())
		c.Start(c.Add())
		c.Eventually(func() bool {
			return !slices.ContainsFunc(partitions(c, 0, "orders"), func(p metastore.Partition) bool { return holdsAll(p, a) != holdsAll(p, b) })
		}, "the partitions with a majority are rebuilt")
		offline := 0
		for _, p := range partitions(c, 0, "orders") {
			if holdsAll(p, a, b) {
				offline++
				require.Zero(t, p.Generation, "partition %d", p.Index)
				err := c.Node(0).MoveReplica(t.Context(), stele.TopicPartition{Topic: "orders", Partition: p.Index}, c.Member(3).Name, c.Member(5).Name)
				require.ErrorIs(t, err, stele.ErrNoMajority)
			}
		}
		require.NotZero(t, offline)
	})
}

func TestStuckMovesKeepTheirTargetAndFreeTheirSlots(t *testing.T) {
	registry := prometheus.NewRegistry()
	config := func(cfg *stele.Config) { cfg.NoRebalance, cfg.Metrics = true, registry }
	testcluster.Run(t, testcluster.Options{Config: config}, func(c *testcluster.Cluster) {
		t, ctx := c.T, c.T.Context()
		startAtNewestVersion(c)
		info, err := c.Node(0).CreateTopic(ctx, "orders", stele.TopicConfig{Partitions: 3 * metastore.MaxMoves, Replicas: 1})
		require.NoError(t, err)
		stays := c.MetadataLeader()
		fails := (stays + 1) % 3
		held := func(i int) (all []stele.TopicPartition) {
			for _, p := range info.Partitions {
				if holdsAll(p, memberAt(c, stays, i).Node) {
					all = append(all, stele.TopicPartition{Topic: "orders", Partition: p.Index})
				}
			}
			return all
		}
		move := func(at stele.TopicPartition, from int) error {
			return c.Node(stays).MoveReplica(ctx, at, c.Member(from).Name, c.Member((stays+2)%3).Name)
		}
		c.PowerLoss(fails) // nobody knows yet
		for _, at := range held(fails) {
			require.NoError(t, move(at, fails))
		}
		other := held(stays)[0]
		require.ErrorIs(t, move(other, stays), stele.ErrTooManyMoves)
		c.Sleep(40 * time.Second)
		require.NoError(t, move(other, stays))
		c.Sleep(longtest.Pick(5*time.Second, 5*time.Minute))
		active, stuck := movesAt(c, stays)
		require.Equal(t, [2]int{0, metastore.MaxMoves}, [2]int{active, stuck})
		require.EqualValues(t, stuck, metricSum(c, registry, "stele_moves_stuck", "node", c.Member(stays).Name))
		require.Regexp(t, `has replica moves that are stuck</a> 8 of \d+ partitions`, statusPageOf(c.Node(stays)))

		c.Start(fails)
		c.Eventually(func() bool { return moving(c, stays, "orders") == 0 }, "the moves end")
		require.Zero(t, on(c, stays, "orders", memberAt(c, stays, fails).Node), "they were canceled")
	})
}

// One of two spares looks healthy but cannot open any replica.
func TestStuckMoveIsPlannedAgain(t *testing.T) {
	longtest.Skip(t)
	config := func(cfg *stele.Config) { cfg.NoRebalance = true }
	testcluster.Run(t, testcluster.Options{Config: config}, func(c *testcluster.Cluster) {
		t, ctx := c.T, c.T.Context()
		startAtNewestVersion(c)
		mustCreate(c, 0, "orders", 24)
		l := c.NewLedger("orders")
		load := l.StartLoadOn(0, 1, 24, 500*time.Millisecond)
		bad, good := c.Add(), c.Add()
		c.Start(bad)
		c.Start(good)
		c.WaitReady()
		c.Sleep(15 * time.Second)
		c.Member(bad).FS.SetHook(func(op simfs.Op) error {
			if strings.Contains(op.Path, "/topics/") {
				return fmt.Errorf("%s: %w", op.Path, syscall.EACCES)
			}
			return nil
		})
		begin := time.Now()
		d := decommission(ctx, c, 0, 2, stele.DecommissionOptions{})
		c.Sleep(time.Minute)
		active, stuck := movesAt(c, 0)
		require.Zero(t, active)
		require.NotZero(t, stuck)
		require.Equal(t, 24-stuck, on(c, 0, "orders", memberAt(c, 0, good).Node))
		require.NoError(t, d.Wait(ctx))
		require.Less(t, time.Since(begin), 3*time.Minute)
		require.Equal(t, 24, on(c, 0, "orders", memberAt(c, 0, good).Node))
		load.Stop()
		l.Verify(good)
	})
}
