package raftlog_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

const (
	crowd         = 80 // groups; enough for coasting
	electionTicks = int(election / tick)
)

// runBusy passes ticks while every group gets a proposal often enough to stay awake.
// If each is not nil, it is called after every tick.
func (c *sleepy) runBusy(ticks int, each func()) {
	for i := range ticks {
		for _, g := range c.groups {
			for _, n := range c.nodes {
				if (i+int(g))%4 == 0 && n.host != nil && n.group(g).Status().Role.IsLeader() {
					n.group(g).Propose([]byte("a"), func(raftlog.Proposal) {})
				}
			}
		}
		virtual.Sleep(tick)
		if each != nil {
			each()
		}
	}
}

func TestCrowdedHostSendsFewerHeartbeats(t *testing.T) {
	const ticks = 30
	for groups, interval := range map[int]float64{8: 2, crowd: 5} {
		withSleepingGroups(t, groups, func(t *testing.T, c *sleepy) {
			elections := c.total(electionsWon)
			c.runBusy(electionTicks, nil)
			before := c.heartbeats.Load()
			c.runBusy(ticks, nil)
			require.InEpsilon(t, float64(2*groups*ticks)/interval, c.heartbeats.Load()-before, 0.1, "%d groups", groups)
			require.Equal(t, elections, c.total(electionsWon))
			c.awaitSleep()
		})
	}
}

// The nodes stay up, so only each group's own timers notice the closed replicas.
func TestCoastingKeepsTimeouts(t *testing.T) {
	const victims = 14 // the other groups keep the hosts crowded
	closeReplicas := func(c *sleepy, g raftlog.GroupID, nodes ...*node) {
		for _, n := range nodes {
			go func() { _ = n.host.CloseGroup(c.t.Context(), replicaOf(g, n.id)) }()
		}
	}
	t.Run("followers campaign", func(t *testing.T) {
		withSleepingGroups(t, crowd, func(t *testing.T, c *sleepy) {
			c.runBusy(electionTicks, nil)
			followers := map[raftlog.GroupID][]*node{}
			for _, g := range c.groups[:victims] {
				leader := c.leader(g)
				followers[g] = c.without(leader)
				closeReplicas(c, g, leader, followers[g][0]) // the last one gets no help
			}
			longest := 0
			c.runBusy(3*electionTicks, func() {
				for g, nodes := range followers {
					if s := nodes[1].group(g).Status(); s.Role == raftlog.RoleFollower {
						longest = max(longest, s.SinceLeader)
					}
				}
			})
			require.GreaterOrEqual(t, longest, electionTicks-1)
			require.Less(t, longest, 2*electionTicks)
		})
	})
	t.Run("leaders step down", func(t *testing.T) {
		withSleepingGroups(t, crowd, func(t *testing.T, c *sleepy) {
			c.runBusy(electionTicks, nil)
			leaders := map[raftlog.GroupID]*node{}
			for _, g := range c.groups[:victims] {
				leaders[g] = c.leader(g)
				closeReplicas(c, g, c.without(leaders[g])...)
			}
			c.runBusy(2*electionTicks+1, nil)
			for g, n := range leaders {
				require.False(t, n.group(g).Status().Role.IsLeader(), "group %v", g)
			}
		})
	})
}
