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
)

// Closing a node that leads every group transfers leadership much faster than an election, and
// writes continue. Close does not wait for a dead voter. It also completes on the last node, and
// on a new leader that has had no responses yet.
//
// Property: H10, R16
func TestCloseHandsOverAllThatItLeads(t *testing.T) {
	longtest.SkipSlow(t)
	const election = 500 * time.Millisecond // the least that a follower waits
	testcluster.Run(t, testcluster.Options{Nodes: 5, Seed: 52, Config: func(c *stele.Config) { c.NoLeaderRebalance = true }}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		_, err := c.Node(0).CreateTopic(t.Context(), "orders", stele.TopicConfig{Partitions: 4, Replicas: 5})
		require.NoError(t, err)
		groups := []stele.TopicPartition{{}}
		for p := range uint32(4) {
			groups = append(groups, stele.TopicPartition{Topic: "orders", Partition: p})
		}
		led := func(by ...int) bool {
			for _, at := range groups[1:] {
				if !slices.Contains(by, leaderOf(c, at)) {
					return false
				}
			}
			return slices.Contains(by, c.MetadataLeader())
		}
		lead := func(i int) {
			for _, at := range groups {
				require.NoError(t, c.Node(i).TransferLeadership(t.Context(), at, c.Member(i).Name))
			}
		}
		leads := func(i int) {
			lead(i)
			c.Eventually(func() bool { return led(i) }, "it leads everything")
			c.Sleep(time.Second)
		}
		closes := func(i int, to ...int) {
			begun := time.Now()
			c.Close(i)
			for !led(to...) {
				require.Less(t, time.Since(begun), election/5, "an election")
				c.Sleep(time.Millisecond)
			}
			require.Less(t, time.Since(begun), election/5)
		}

		c.Sleep(5 * time.Second) // the cluster's version is raised
		for range 5 {            // whatever the last of the transfers has come to
			lead(0)
			closes(0, 1, 2, 3, 4)
			c.Start(0)
			c.WaitReady()
		}
		leads(0)
		closes(0, 1, 2, 3, 4)
		l := c.NewLedger("orders")
		load := l.StartLoad(1, 4, 20*time.Millisecond)
		c.Sleep(election / 2)
		require.Greater(t, l.Acked(), 8, "records go on")
		load.Stop()
		c.Start(0)
		c.WaitReady()

		leads(4)
		c.PowerLoss(0)
		c.Sleep(2 * time.Second)
		closes(4, 1, 2, 3)

		leads(3)
		c.PowerLoss(1)
		c.PowerLoss(2)
		begun := time.Now()
		c.Close(3)
		require.Less(t, time.Since(begun), 10*election, "nobody is left to lead")
		c.StartAll()
		for i := range c.Size() {
			l.Verify(i)
		}
	})
}
