package raftlog_test

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

// fewRoundTrips is enough for an election on the test network, and less than half a tick.
const fewRoundTrips = 20 * time.Millisecond

// startOrders lists the orders in which three nodes can start.
var startOrders = [][]int{{0, 1, 2}, {0, 2, 1}, {1, 0, 2}, {1, 2, 0}, {2, 0, 1}, {2, 1, 0}}

// startSeeking starts a node as a program would. The first node is the preferred leader of new groups.
func (c *cluster) startSeeking(n *node) {
	require.NoError(c.t, c.start(n))
	for _, g := range c.groups {
		if n == c.nodes[0] {
			n.group(g).CampaignFirst()
		}
		n.group(g).SeekLeader()
	}
}

// startLedByFirst starts a new cluster in which only the first node has campaigned.
func startLedByFirst(t *testing.T, nodes, groups int) *cluster {
	c := newCluster(t, 1, nodes, groups)
	for _, n := range c.nodes {
		c.startSeeking(n)
	}
	virtual.Sleep(tick)
	return c
}

// requireFollow checks that the given leader of g is active, and that every running node has heard it.
func (c *cluster) requireFollow(g raftlog.GroupID, leader *node) {
	c.t.Helper()
	require.Equal(c.t, raftlog.RoleLeaderActive, leader.group(g).Status().Role)
	for _, n := range c.nodes {
		if n.host == nil {
			continue
		}

		s := n.group(g).Status()
		require.Equal(c.t, replicaOf(g, leader.id), s.Leader, "on %v", n.id)
		require.GreaterOrEqual(c.t, s.SinceLeader, 0, "on %v", n.id)
	}
}

func TestAGroupStartsWithoutATimerInAnyOrder(t *testing.T) {
	for _, order := range startOrders {
		for _, gap := range []time.Duration{0, 3*tick + tick/2} {
			t.Run(fmt.Sprint(order, gap), func(t *testing.T) {
				bubble(t, func(t *testing.T) {
					c := newCluster(t, 1, 3, 1)
					defer c.stopAll()

					for term := range raftlog.Term(2) { // new, and then restarted
						for _, i := range order {
							virtual.Sleep(gap)
							c.startSeeking(c.nodes[i])
						}

						virtual.Sleep(fewRoundTrips)
						c.requireFollow(1, c.nodes[0])
						require.Equal(t, term+2, c.nodes[0].group(1).Status().Term, "one election")
						c.stopAll()
					}
				})
			})
		}
	}
}

func TestThePreviousLeaderStillStartsAfterALongWait(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startLedByFirst(t, 3, 1)
		defer c.stopAll()
		leader := c.leader(1)
		c.stopAll()

		c.startSeeking(leader)
		virtual.Sleep(10*election + tick/2)
		c.startSeeking(c.nodes[int(leader.id)%3])
		virtual.Sleep(fewRoundTrips)
		c.requireFollow(1, leader)
	})
}

func TestASoleVoterLeadsAtOnceEvenInACrashLoop(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1, 1, 1)
		c.config = func(cfg *raftlog.Config) { cfg.CrashLoop = true }
		defer c.stopAll()

		for term := range raftlog.Term(3) {
			c.startSeeking(c.nodes[0])
			virtual.Sleep(0)
			c.requireFollow(1, c.nodes[0])

			virtual.Sleep(election)
			require.Equal(t, term+2, c.nodes[0].group(1).Status().Term, "one election")
			c.stopAll()
		}
	})
}

func TestARestartedReplicaFindsAHealthyLeaderAndDoesNotDeposeIt(t *testing.T) {
	for _, sleeps := range []bool{false, true} {
		t.Run(fmt.Sprint("sleep=", sleeps), func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				const g = 2 // the metadata group never sleeps
				c := newCluster(t, 1, 3, 2)
				c.config = func(cfg *raftlog.Config) { cfg.Sleep = func() bool { return sleeps } }
				defer c.stopAll()
				c.startAll()

				// The former leader returns first, still with its vote for itself.
				former := c.leader(g)
				c.stop(former)
				leader := c.leader(g)
				term := leader.group(g).Status().Term

				followers := slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n == leader || n == former })
				for _, n := range []*node{former, followers[0], former} {
					virtual.Sleep(3 * election)
					c.stop(n)
					c.startSeeking(n)
					virtual.Sleep(fewRoundTrips)
					c.requireFollow(g, leader)
				}

				virtual.Sleep(3 * election)
				require.Equal(t, term, leader.group(g).Status().Term)
			})
		})
	}
}

// Only the others know that they have a leader, if the replica's own vote is from the current term.
func TestAStarterThatCannotHearTheLeaderDoesNotDeposeIt(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1, 3, 1)
		defer c.stopAll()
		require.NoError(t, c.start(c.nodes[1]))
		require.NoError(t, c.start(c.nodes[2]))
		leader := c.leader(1)
		term := leader.group(1).Status().Term

		c.net.mu.Lock()
		c.net.cut[[2]raftlog.NodeID{leader.id, 1}] = true
		c.net.mu.Unlock()
		c.startSeeking(c.nodes[0])

		virtual.Sleep(5 * election)
		require.Equal(t, raftlog.RoleLeaderActive, leader.group(1).Status().Role)
		require.Equal(t, term, leader.group(1).Status().Term)
	})
}

func TestALeaderThatRestartsDelaysNoFailover(t *testing.T) {
	for _, downtime := range []time.Duration{0, election / 2, election, time.Minute} {
		t.Run(downtime.String(), func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				const g = 2
				c := newCluster(t, 1, 3, 2)
				c.config = func(cfg *raftlog.Config) { cfg.Sleep = func() bool { return true } }
				defer c.stopAll()
				for _, n := range c.nodes {
					c.startSeeking(n)
				}
				virtual.Sleep(3 * election)

				// Without a restart, the first successor campaigns a heartbeat interval after the timeout.
				const failover = election + 3*tick
				c.stop(c.nodes[0])
				virtual.Sleep(min(downtime, failover))
				if downtime < failover {
					c.startSeeking(c.nodes[0])
					virtual.Sleep(failover - downtime)
				}

				leads := func(n *node) bool { return n.host != nil && n.group(g).Status().Role == raftlog.RoleLeaderActive }
				require.True(t, slices.ContainsFunc(c.nodes, leads))
			})
		})
	}
}

func TestThePeersLearnOfARestartBeforeTheNodeLeadsAgain(t *testing.T) {
	for _, g := range []raftlog.GroupID{raftlog.MetadataGroup, 2} {
		bubble(t, func(t *testing.T) {
			c := newCluster(t, 1, 3, 2)
			c.config = func(cfg *raftlog.Config) { cfg.Sleep = func() bool { return true } }
			defer c.stopAll()
			for _, n := range c.nodes {
				c.startSeeking(n)
			}
			virtual.Sleep(3*election + tick/5)

			restarted := c.nodes[1]
			c.stop(restarted)
			c.startSeeking(restarted)
			virtual.Sleep(fewRoundTrips)
			require.NoError(t, c.nodes[0].group(g).TransferLeadership(t.Context(), replicaOf(g, restarted.id)))

			virtual.Sleep(fewRoundTrips)
			for range election / time.Millisecond {
				c.requireFollow(g, restarted)
				virtual.Sleep(time.Millisecond)
			}
		})
	}
}

func TestEveryGroupForgetsALeaderThatHasRestarted(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := newCluster(t, 1, 3, 2)
		c.config = func(cfg *raftlog.Config) { cfg.Sleep = func() bool { return true } }
		defer c.stopAll()
		for _, n := range c.nodes {
			c.startSeeking(n)
		}
		virtual.Sleep(3 * election)

		c.stop(c.nodes[0])
		c.startSeeking(c.nodes[0])

		// A pre-vote that overtakes the first ping is ignored, and the followers then elect after a heartbeat interval.
		virtual.Sleep(3*tick + fewRoundTrips)
		for _, g := range c.groups {
			leads := func(n *node) bool { return n.group(g).Status().Role == raftlog.RoleLeaderActive }
			require.True(t, slices.ContainsFunc(c.nodes, leads), "%v", g)
		}
	})
}

func TestALeaderInACrashLoopStartsNoElection(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startLedByFirst(t, 3, 1)
		defer c.stopAll()
		leader := c.leader(1)
		c.stopAll()

		c.config = func(cfg *raftlog.Config) { cfg.CrashLoop = cfg.Node == leader.id }
		for _, n := range c.nodes {
			c.startSeeking(n)
		}

		virtual.Sleep(election - 2*tick)
		require.Equal(t, raftlog.RoleUnattached, leader.group(1).Status().Role)
		c.mustPropose(1, "raft's timers still elect")
	})
}

func TestManyGroupsStartAFewHundredAtATime(t *testing.T) {
	longtest.SkipSlow(t)
	bubble(t, func(t *testing.T) {
		const groups, perTick = 1000, 256
		c := startLedByFirst(t, 3, groups)
		defer c.stopAll()
		virtual.Sleep(election / 2)
		c.stopAll()
		virtual.Sleep(fewRoundTrips) // or the last heartbeats would reach the new hosts

		for _, n := range c.nodes {
			c.startSeeking(n)
		}
		virtual.Sleep(fewRoundTrips)
		for ticks := 1; ticks <= 2*10; ticks++ {
			require.EqualValues(t, min(ticks*perTick, groups), c.nodes[0].host.Stats().ElectionsWon)
			virtual.Sleep(tick)
		}
		require.Zero(t, c.nodes[1].host.Stats().ElectionsWon+c.nodes[2].host.Stats().ElectionsWon)
	})
}

// closeTogether closes hosts concurrently, and returns how long that took.
func (c *cluster) closeTogether(nodes ...*node) time.Duration {
	began := time.Now()
	var closing sync.WaitGroup
	for _, n := range nodes {
		closing.Go(func() { _ = n.host.Close(context.Background()) }) // it fails only if the host has failed
	}
	closing.Wait()
	took := time.Since(began)

	for _, n := range nodes {
		require.NoError(c.t, n.host.Failed())
		c.stop(n)
	}
	return took
}

func TestHostsThatAllCloseDoNotWaitForEachOther(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startCluster(t, 1, 3, 8)
		defer c.stopAll()
		virtual.Sleep(tick)
		require.Less(t, c.closeTogether(c.nodes...), fewRoundTrips)

		for _, n := range c.nodes {
			c.startSeeking(n)
		}
		virtual.Sleep(fewRoundTrips)
		for _, n := range c.nodes {
			require.Less(t, c.closeTogether(n), fewRoundTrips, "one after the other")
		}
	})
}

func TestLeadershipPassesOverHostsThatCloseToo(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := startLedByFirst(t, 5, 4)
		defer c.stopAll()

		// The second node is the first choice among equal successors.
		require.Less(t, c.closeTogether(c.nodes[0], c.nodes[1]), fewRoundTrips)
		virtual.Sleep(fewRoundTrips)
		for _, g := range c.groups {
			c.requireFollow(g, c.nodes[2])
		}
	})
}

func TestAHostThatHasClosedTakesLeadershipAgainAfterItsRestart(t *testing.T) {
	for name, announces := range map[string]bool{"at once": true, "later, without a notice": false} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := startLedByFirst(t, 3, 1)
				defer c.stopAll()
				leader := c.leader(1)
				other := c.nodes[int(leader.id)%3]
				transfer := func() error { return leader.group(1).TransferLeadership(t.Context(), replicaOf(1, other.id)) }

				c.closeTogether(other)
				virtual.Sleep(fewRoundTrips)
				require.ErrorContains(t, transfer(), "closing")

				if announces {
					c.startSeeking(other)
					virtual.Sleep(fewRoundTrips)
				} else {
					require.NoError(t, c.start(other))
					virtual.Sleep(2*election + 2*tick)
				}
				require.NoError(t, transfer())
				require.Same(t, other, c.leader(1))
			})
		})
	}
}

// reopenFirstGroup closes a host, and restarts it with only its first group open so far.
func (c *cluster) reopenFirstGroup(n *node) {
	c.closeTogether(n)
	virtual.Sleep(fewRoundTrips)

	all := c.groups
	c.groups = all[:1]
	c.startSeeking(n)
	c.groups = all
	virtual.Sleep(fewRoundTrips)
}

func TestLeadershipPassesOverAReplicaThatHasNotReopened(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const g = 2
		c := startLedByFirst(t, 3, 2)
		defer c.stopAll()

		// The second node is the first choice among equal successors.
		c.reopenFirstGroup(c.nodes[1])
		began := time.Now()
		require.NoError(t, c.nodes[0].group(g).Resign(t.Context()))
		require.Less(t, time.Since(began), fewRoundTrips)
		require.Same(t, c.nodes[2], c.leader(g))
	})
}

func TestALeaderThatResignsWaitsForAReplicaToReopen(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const g = 2
		c := startLedByFirst(t, 3, 2)
		defer c.stopAll()
		c.reopenFirstGroup(c.nodes[1])
		c.reopenFirstGroup(c.nodes[2])

		resigned := make(chan error, 1)
		go func() { resigned <- c.nodes[0].group(g).Resign(t.Context()) }()
		virtual.Sleep(tick)

		c.stop(c.nodes[2])
		c.startSeeking(c.nodes[2])
		virtual.Sleep(fewRoundTrips)
		require.Equal(t, raftlog.RoleLeaderActive, c.nodes[2].group(g).Status().Role)
		require.NoError(t, <-resigned)
	})
}
