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

// All initial members lose their disks and restart with their original configuration, while later
// members run on without a majority. They never bootstrap a second cluster, even if restarted
// alone or within seconds. After the others are recovered, a wiped node that kept running joins
// them, and a restarted one needs their address.
//
// Property: J4
func TestAllFoundersAreWiped(t *testing.T) {
	longtest.Skip(t)
	t.Run("they run on", func(t *testing.T) { foundersAreWiped(t, 181, false, false) })
	t.Run("they are started anew", func(t *testing.T) { foundersAreWiped(t, 182, true, false) })
	t.Run("they are back soon", func(t *testing.T) { foundersAreWiped(t, 183, false, true) })
}

func foundersAreWiped(t *testing.T, seed uint64, anew, soon bool) {
	testcluster.Run(t, testcluster.Options{Seed: seed}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		for range 2 {
			c.Start(c.Add())
		}
		c.WaitReady()
		voters := func() (n int) {
			for i := range c.Size() {
				if seat(c, 3, i) == stele.SeatVoter {
					n++
				}
			}
			return n
		}
		c.Eventually(func() bool { return voters() == 5 }, "all vote")
		_, err := c.Node(0).CreateTopic(t.Context(), "orders", stele.TopicConfig{Partitions: 1, Replicas: 5})
		require.NoError(t, err)
		want := []string{produceTo(c, 0, "orders", 0, 1)}
		id := c.Node(3).Status().ClusterID
		c.Sleep(5 * time.Second) // all hold it
		for i := range 3 {
			c.PowerLoss(i)
			c.Wipe(i)
		}
		stays := func(what string) {
			t.Helper()
			c.Sleep(3 * time.Minute)
			for i := range 3 {
				require.Zero(t, c.Node(i).Status().ClusterID, what)
			}
		}
		c.Start(0)
		if soon {
			c.Sleep(2 * time.Second) // frames of raft come
		} else {
			c.Sleep(time.Minute) // it is called
		}
		require.Contains(t, c.Node(0).Readiness().Reason, "a cluster exists")
		c.Start(1)
		c.Start(2)
		stays("all are up")
		c.Kill(3)
		c.Kill(4)
		if anew {
			for i := range 3 {
				c.PowerLoss(i)
				c.Start(i)
			}
		}
		stays("and nobody else is")
		recoverFrom(c, 3, 4)
		c.Recovered(0, 1, 2, 3, 4) // all of them, from now on
		c.Start(3)
		c.Start(4)
		if anew {
			stays("nobody told them where")
			for i := range 3 {
				c.Kill(i)
				c.StartWith(i, func(cfg *stele.Config) {
					cfg.InitialMembers, cfg.Join = nil, []string{c.Member(3).Addr}
				})
			}
		}
		c.WaitReady()
		for i := range c.Size() {
			require.Equal(t, id, c.Node(i).Status().ClusterID)
		}
		require.Equal(t, want, readAll(c, 0, "orders", 0))
	})
}
