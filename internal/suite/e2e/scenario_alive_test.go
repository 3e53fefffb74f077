//go:build integration

package e2e

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
)

// deadAt returns the members that are marked dead in one member's metadata.
func deadAt(c *testcluster.Cluster, at int) (names []string) {
	for _, m := range c.Node(at).Members() {
		if m.Liveness.Dead {
			names = append(names, m.Name)
		}
	}
	return names
}

// agreedHeartbeats returns the members' heartbeat times, and checks that all nodes agree if they have
// applied the same metadata.
func agreedHeartbeats(c *testcluster.Cluster) (stamps map[stele.NodeID]metastore.Stamp) {
	synctest.Wait()
	for i := range c.Size() {
		if c.Node(i).Status().Metadata.Applied != c.Node(0).Status().Metadata.Applied {
			return nil
		}
	}
	for i := range c.Size() {
		here := map[stele.NodeID]metastore.Stamp{}
		for _, m := range c.Node(i).Members() {
			here[m.Node] = m.Liveness.Stamp
		}
		if i == 0 {
			stamps = here
		}
		require.Equal(c.T, stamps, here, "member %d", i)
	}
	return stamps
}

// After minutes of total network failure, no member is marked dead, either at once or later.
//
// Property: H2, H3
func TestNobodyIsDeadAfterAStretchWithoutLeader(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Seed: 101}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		c.Sleep(10 * time.Second) // the cluster's version is raised, and heartbeats are recorded
		for i := range c.Size() {
			c.Isolate(i)
		}
		c.Sleep(4 * time.Minute)
		require.Negative(t, c.MetadataLeader())
		for i := range c.Size() {
			c.Rejoin(i)
		}
		c.WaitReady()
		for range 100 {
			for i := range c.Size() {
				require.Empty(t, deadAt(c, i))
			}
			c.Sleep(500 * time.Millisecond)
		}
	})
}

// The wall clocks of the leader and its successor jump by hours in both directions. No healthy
// member is marked dead, and an unresponsive one is marked after the usual time. All nodes store
// the leader's timestamp for each heartbeat.
//
// Property: H1, H2
func TestClocksJump(t *testing.T) {
	longtest.Skip(t)
	testcluster.Run(t, testcluster.Options{Seed: 104}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		mustCreate(c, 0, "orders", 1)
		l := c.NewLedger("orders")
		load := l.StartLoad(1, 1, 500*time.Millisecond)
		c.Sleep(40 * time.Second) // the version is raised, and who leads may mark the dead
		for _, by := range []time.Duration{time.Hour, -2 * time.Hour, 5 * time.Hour} {
			leader := c.MetadataLeader()
			before, begun := c.Clock(leader).Now(), time.Now()
			c.Jump(leader, by)
			require.Equal(t, by, c.Clock(leader).Now().Round(0).Sub(before.Round(0)), "the time of day")
			require.Zero(t, c.Clock(leader).Now().Sub(before), "no time passed")
			seen := 0
			for range 80 {
				for i := range c.Size() {
					require.Empty(t, deadAt(c, i))
				}
				c.Sleep(500 * time.Millisecond)
				if heard := agreedHeartbeats(c); heard != nil {
					seen++
					if by > 0 && time.Since(begun) > 15*time.Second {
						for _, at := range heard {
							require.InDelta(t, c.Clock(leader).Now().UnixMilli(), at.Time().UnixMilli(), 15_000, "the clock of who leads")
						}
					}
				}
			}
			require.Greater(t, seen, 20)
			next := (leader + 1) % c.Size()
			acked := l.Acked()
			require.NoError(t, c.Node(leader).TransferLeadership(t.Context(), stele.TopicPartition{}, c.Member(next).Name))
			c.Sleep(35 * time.Second)
			require.Empty(t, deadAt(c, next))
			require.Greater(t, l.Acked(), acked, "records are taken in")
		}
		leader := c.MetadataLeader()
		c.Jump(leader, -2*time.Hour)
		silent := (leader + 1) % c.Size()
		c.PowerLoss(silent)
		begun := time.Now()
		c.Eventually(func() bool { return len(deadAt(c, leader)) == 1 }, "it is marked")
		require.InDelta(t, 30*time.Second, time.Since(begun), float64(6*time.Second))
		other := (leader + 2) % c.Size()
		c.Eventually(func() bool { return len(deadAt(c, other)) == 1 }, "the heartbeat that was judged is the same there")
		c.Start(silent)
		c.WaitReady()
		load.Stop()
		for i := range c.Size() {
			l.Verify(i)
		}
	})
}

// Two unresponsive voters of five are both marked dead, because a majority remains. The marks
// clear when they return.
//
// Property: H5, H6
func TestTwoOfFiveAreMarkedDead(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 5, Seed: 102}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		c.Sleep(10 * time.Second) // the cluster's version is raised
		leader := c.MetadataLeader()
		silent := []int{(leader + 1) % 5, (leader + 2) % 5}
		for _, i := range silent {
			c.PowerLoss(i)
		}
		c.Sleep(25 * time.Second)
		require.Empty(t, deadAt(c, leader), "not yet")
		c.Eventually(func() bool { return len(deadAt(c, leader)) == 2 }, "both are marked")
		for _, i := range silent {
			c.Start(i)
		}
		c.Eventually(func() bool { return len(deadAt(c, leader)) == 0 }, "a heartbeat ends it")
	})
}

// Seven members have five votes. A standby replaces a dead voter after a minute, and the dead
// one becomes a learner. A standby replaces a decommissioned voter at once.
//
// Property: J18
func TestAStandbyTakesAVote(t *testing.T) {
	if longtest.Quick() {
		t.Skip("three minutes of seven nodes")
	}
	testcluster.Run(t, testcluster.Options{Nodes: 5, Seed: 103}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		for range 2 {
			c.Start(c.Add())
		}
		c.WaitReady()
		c.Sleep(20 * time.Second)
		for _, i := range []int{5, 6} {
			require.Equal(t, stele.SeatLearner, seat(c, 0, i), "it stands by")
		}
		leader := c.MetadataLeader()
		dead := (leader + 1) % 5
		c.PowerLoss(dead)
		c.Sleep(50 * time.Second)
		require.Equal(t, stele.SeatVoter, seat(c, leader, dead))
		c.Eventually(func() bool {
			return seat(c, leader, dead) == stele.SeatLearner && (seat(c, leader, 5) == stele.SeatVoter) != (seat(c, leader, 6) == stele.SeatVoter)
		}, "its vote passes on")
		c.Start(dead)
		c.WaitReady()
		c.Sleep(20 * time.Second)
		require.Equal(t, stele.SeatLearner, seat(c, leader, dead), "it stands by now")

		leaver := (leader + 2) % 5
		require.NoError(t, decommission(t.Context(), c, leader, leaver, stele.DecommissionOptions{}).Wait(t.Context()))
		votes := 0
		for _, m := range c.Node(leader).Members() {
			if m.Seat == stele.SeatVoter {
				votes++
			}
		}
		require.Equal(t, 5, votes, "the vote of who left passes on")
	})
}
