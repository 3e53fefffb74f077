//go:build integration

package e2e

import (
	"context"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// writeNoise writes an incompressible record to a partition of "orders".
func writeNoise(c *testcluster.Cluster, partition uint32, bytes int) error {
	ctx, cancel := context.WithTimeout(c.T.Context(), 5*time.Second)
	defer cancel()
	p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
	require.NoError(c.T, err)
	defer p.Close(ctx)

	value := make([]byte, bytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(value)
	_, err = p.ProduceTo(ctx, "orders", partition, stele.Record{Value: value})
	return err
}

func TestNewNodesRelieveFullDisks(t *testing.T) {
	const reserve, count = 2 << 20, 12
	for name, tc := range map[string]struct {
		large uint32 // the number of partitions with 2 MiB
		left  int64
		added int
		want  int64 // what the old nodes have left afterwards, at least
	}{
		"full of records":     {6, reserve * 7 / 8, 3, 2 * reserve},
		"full of other files": {0, reserve * 3 / 4, 3, 0},
		"nearly full":         {3, reserve * 5 / 4, 1, 3 * reserve / 2},
	} {
		t.Run(name, func(t *testing.T) {
			longtest.SkipSlow(t)
			if name != "nearly full" {
				longtest.Skip(t)
			}

			config := func(cfg *stele.Config) {
				cfg.DiskReserve = reserve
				cfg.JournalBytes = 1 << 20
			}
			testcluster.Run(t, testcluster.Options{Config: config}, func(c *testcluster.Cluster) {
				t := c.T
				startAtNewestVersion(c)
				mustCreate(c, 0, "orders", count)
				for i := range 4 * tc.large {
					require.NoError(t, writeNoise(c, count-1-i/4, 512<<10))
				}

				c.Sleep(5 * time.Second)
				for i := range 3 {
					c.Fill(i, tc.left-c.Node(i).Status().Disk.Ballast)
				}
				c.Sleep(5 * time.Second)
				if tc.left < reserve {
					require.Error(t, writeNoise(c, 0, 1))
				}

				addInSync(c, tc.added)
				c.Sleep(30 * time.Second)
				for i := range 3 {
					disk := c.Node(i).Status().Disk
					require.GreaterOrEqual(t, disk.Free+disk.Ballast, tc.want)
					require.Equal(t, tc.large > 0, on(c, 0, "orders", memberAt(c, 0, i).Node) > 0, "it keeps what fits")
				}
				for partition := range uint32(count) {
					require.NoError(t, writeNoise(c, partition, 1<<10))
				}

				settled := generations(c, 0, "orders")
				c.Sleep(2 * time.Minute)
				require.Equal(t, settled, generations(c, 0, "orders"))
			})
		})
	}
}

// leadersOfNewest returns how many partitions each of the three newest members leads.
func leadersOfNewest(c *testcluster.Cluster) []int {
	leads := make([]int, 3)
	for i := range leads {
		for _, p := range c.Node(c.Size() - 3 + i).Status().Partitions {
			if p.Role.IsLeader() {
				leads[i]++
			}
		}
	}
	return leads
}

func TestLeadersAreEvenAfterDeploys(t *testing.T) {
	longtest.Skip(t)
	testcluster.Run(t, testcluster.Options{NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		startAtNewestVersion(c)
		mustCreate(c, 0, "orders", 24)
		for old := range 9 {
			addInSync(c, 1)
			require.NoError(c.T, decommission(c.T.Context(), c, old+3, old, stele.DecommissionOptions{}).Wait(c.T.Context()))
			c.Kill(old)

			if old%3 == 2 {
				c.Sleep(30 * time.Second)
				require.Equal(c.T, []int{8, 8, 8}, leadersOfNewest(c))
			}
		}
	})
}

// Growth from one node only adds followers, so no move spreads the leaders.
func TestLeadersSpreadUnlessDisabled(t *testing.T) {
	longtest.SkipSlow(t)
	for name, tc := range map[string]struct {
		config  func(*stele.Config)
		want    []int
		returns bool
	}{
		"NoRebalance":       {func(cfg *stele.Config) { cfg.NoRebalance = true }, []int{2, 2, 2}, true},
		"NoLeaderRebalance": {fixedLeaders, []int{6, 0, 0}, false},
	} {
		testcluster.Run(t, testcluster.Options{Nodes: 1, Config: tc.config}, func(c *testcluster.Cluster) {
			c.StartAll()
			mustCreate(c, 0, "orders", 6)
			addInSync(c, 2)
			c.Sleep(30 * time.Second)
			require.Equal(c.T, tc.want, leadersOfNewest(c), name)

			before := partitions(c, 0, "orders")
			chosen := c.Node(0).Members()[before[0].Replicas[1].Node-1].Name
			require.NoError(c.T, c.Node(0).TransferLeadership(c.T.Context(), stele.TopicPartition{Topic: "orders"}, chosen))
			c.Sleep(10 * time.Second)
			require.NotEqual(c.T, tc.want, leadersOfNewest(c), name)

			c.Sleep(20 * time.Second)
			require.Equal(c.T, tc.returns, slices.Equal(tc.want, leadersOfNewest(c)), name)
			require.Equal(c.T, before, partitions(c, 0, "orders"), name)
		})
	}
}
