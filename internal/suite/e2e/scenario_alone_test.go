//go:build integration

package e2e

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// Two joining nodes reach only each other for hours, across a power loss, and never bootstrap a
// cluster. When the initial members start, both join them and get the next IDs.
//
// Property: J1
func TestNodesThatJoinAreAloneForHours(t *testing.T) {
	longtest.Skip(t)
	testcluster.Run(t, testcluster.Options{Seed: 112}, func(c *testcluster.Cluster) {
		t := c.T
		alone := []int{c.Add(), c.Add()}
		each := func(change func(*stele.Config)) {
			for _, i := range alone {
				c.StartWith(i, change)
			}
		}
		askEachOther := func(cfg *stele.Config) {
			for _, i := range alone {
				cfg.Join = append(cfg.Join, c.Member(i).Addr)
			}
		}
		each(askEachOther)
		for range 2 {
			for range 7 {
				c.Sleep(11 * time.Minute)
				for _, i := range alone {
					at := c.Node(i).Status()
					require.Equal(t, stele.Joining, at.Readiness.Code)
					require.Zero(t, at.Node, "it took an id")
					require.Zero(t, at.ClusterID, "it made a cluster")
					require.Empty(t, c.Node(i).Members())
				}
			}
			for _, i := range alone {
				c.PowerLoss(i)
			}
			each(askEachOther)
		}
		c.Start(0)
		c.Sleep(11 * time.Minute)
		require.Equal(t, stele.WaitingForMembers, c.Node(0).Readiness().Code, "nor does one of three found")
		c.StartAll()
		c.WaitReady()
		c.Eventually(func() bool { return seat(c, 0, alone[0]) == stele.SeatVoter && seat(c, 0, alone[1]) == stele.SeatVoter }, "both get a vote")
		id := c.Node(0).Status().ClusterID
		require.NotZero(t, id)
		for _, i := range alone {
			require.Equal(t, id, c.Node(i).Status().ClusterID)
			require.Greater(t, c.Node(i).Status().Node, stele.NodeID(3))
		}
	})
}
