package raftlog_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
)

var sleepSeeds = flag.Int("sleep.seeds", longtest.Pick(4, 40), "seeds for TestSleepUnderRandomFaults")

// sleepCluster is a three-node cluster whose groups may sleep. The first is group 2.
type sleepCluster struct {
	*cluster
	looks      atomic.Int64 // calls of StepHook
	heartbeats atomic.Int64 // sent
}

func withSleepingGroups(t *testing.T, groups int, f func(*testing.T, *sleepCluster)) {
	bubble(t, func(t *testing.T) {
		c := &sleepCluster{cluster: newCluster(t, 1, 3, groups+1)}
		c.groups = c.groups[1:]
		c.config = func(cfg *raftlog.Config) {
			cfg.Sleep = func() bool { return true }
			cfg.StepHook = func(_ *raftlog.Core, e *raftlog.Effects) {
				c.looks.Add(1)
				for _, m := range e.Send {
					if m.GetType() == pb.MsgHeartbeat {
						c.heartbeats.Add(1)
					}
				}
			}
		}
		defer c.stopAll()
		c.startAll()
		c.awaitSleep()
		f(t, c)
	})
}

// within waits for a condition in virtual time.
func (c *cluster) within(limit time.Duration, what string, ok func() bool) {
	c.t.Helper()
	for end := time.Now().Add(limit); !ok(); virtual.Sleep(tick / 2) {
		require.True(c.t, time.Now().Before(end), "not within %v: %s", limit, what)
	}
}

func (c *sleepCluster) awaitSleep() {
	c.t.Helper()
	virtual.Sleep(2 * election)
	c.within(30*time.Second, "all groups sleep", func() bool {
		return !slices.ContainsFunc(c.nodes, func(n *node) bool { return n.host != nil && n.host.Stats().GroupsAsleep != len(c.groups) })
	})
	virtual.Sleep(election)
}

func (c *cluster) total(field func(raftlog.Stats) uint64) (sum uint64) {
	for _, n := range c.nodes {
		if n.host != nil {
			sum += field(n.host.Stats())
		}
	}
	return sum
}

func messagesSent(s raftlog.Stats) uint64 { return s.MessagesSent }
func framesSent(s raftlog.Stats) uint64   { return s.FramesSent }
func electionsWon(s raftlog.Stats) uint64 { return s.ElectionsWon }

func (c *cluster) without(n *node) []*node {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(o *node) bool { return o == n })
}

// ledBy returns the condition that every group has an active leader among nodes.
func (c *cluster) ledBy(nodes []*node) func() bool {
	return func() bool {
		return !slices.ContainsFunc(c.groups, func(g raftlog.GroupID) bool {
			return !slices.ContainsFunc(nodes, func(n *node) bool { return n.group(g).Status().Role == raftlog.RoleLeaderActive })
		})
	}
}

func (c *cluster) cutOneWay(from, to []*node, cut bool) {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	for _, a := range from {
		for _, b := range to {
			c.net.cut[[2]raftlog.NodeID{a.id, b.id}] = cut
		}
	}
}

func sinceContact(leader, follower *node, g raftlog.GroupID) int {
	return leader.group(g).Status().Progress[follower.id-1].SinceContact
}

// Property: R28
func TestSleepingGroupsCostNothing(t *testing.T) {
	withSleepingGroups(t, 8, func(t *testing.T, c *sleepCluster) {
		messages, frames, looks := c.total(messagesSent), c.total(framesSent), c.looks.Load()
		leader := c.leader(2)
		follower := c.without(leader)[0]
		for range 100 {
			virtual.Sleep(tick)
			require.InDelta(t, 1, sinceContact(leader, follower, 2), 1)
			require.InDelta(t, 1, follower.group(2).Status().SinceLeader, 1)
		}
		require.Equal(t, messages, c.total(messagesSent))
		require.Equal(t, looks, c.looks.Load())
		require.EqualValues(t, 6*50, c.total(framesSent)-frames, "one ping per direction and heartbeat interval")
	})
}

func TestGroupStaysAwakeUntilApplied(t *testing.T) {
	withSleepingGroups(t, 1, func(t *testing.T, c *sleepCluster) {
		follower := c.follower(2)
		l, gate := follower.ledgers[2], make(chan struct{})
		l.mu.Lock()
		l.gate = gate
		l.mu.Unlock()
		c.mustPropose(2, "record")
		virtual.Sleep(5 * election)
		asleep := follower.host.Stats().GroupsAsleep
		close(gate)
		require.Zero(t, asleep)
		c.awaitSleep()
	})
}

// Property: R28
func TestWakingKeepsTheLeader(t *testing.T) {
	withSleepingGroups(t, 1, func(t *testing.T, c *sleepCluster) {
		leader, elections := c.leader(2), c.total(electionsWon)
		for i := range 12 {
			p := leader.propose(2, "a")
			require.NoError(t, p.Err)
			c.awaitSleep()
			index, err := c.nodes[i%3].group(2).ReadIndex(t.Context())
			require.NoError(t, err)
			require.Equal(t, p.Index, index)
			virtual.Sleep(time.Duration(i) * tick)
		}
		c.awaitSleep()
		require.Equal(t, elections, c.total(electionsWon))
		require.NoError(t, leader.group(2).TransferLeadership(t.Context(), 0))
	})
}

// Property: R28
func TestSleepingGroupsFailOver(t *testing.T) {
	for name, fault := range map[string]func(*sleepCluster, *node){
		"crash":          func(c *sleepCluster, n *node) { c.stop(n) },
		"isolated":       func(c *sleepCluster, n *node) { c.net.isolate(n.id, true) },
		"cannot send":    func(c *sleepCluster, n *node) { c.cutOneWay([]*node{n}, c.nodes, true) },
		"cannot receive": func(c *sleepCluster, n *node) { c.cutOneWay(c.nodes, []*node{n}, true) },
		"fast restart": func(c *sleepCluster, n *node) {
			c.stop(n)
			virtual.Sleep(300 * time.Millisecond)
			require.NoError(c.t, c.start(n))
		},
		"crash and first use": func(c *sleepCluster, n *node) {
			c.stop(n)
			virtual.Sleep(300 * time.Millisecond)
			_, err := c.without(n)[0].group(2).ReadIndex(c.t.Context())
			require.NoError(c.t, err)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withSleepingGroups(t, 6, func(t *testing.T, c *sleepCluster) {
				old, deadline := c.leader(2), time.Now().Add(2*election)
				fault(c, old)
				c.within(time.Until(deadline), "new leaders", c.ledBy(c.without(old)))
				c.within(time.Until(deadline), "the old leader steps down", func() bool {
					return old.host == nil || !old.group(2).Status().Role.IsLeader()
				})
				require.False(t, time.Now().After(deadline))
				c.net.isolate(old.id, false)
				c.awaitSleep()
			})
		})
	}
}

func TestGroupSleepsWhileFollowerIsDown(t *testing.T) {
	withSleepingGroups(t, 1, func(t *testing.T, c *sleepCluster) {
		leader := c.leader(2)
		down := c.without(leader)[0]
		c.net.isolate(down.id, true)
		began := time.Now()
		virtual.Sleep(4 * election)
		require.InDelta(t, 40, sinceContact(leader, down, 2), 3)
		c.stop(down)
		c.mustPropose(2, "missed")
		c.awaitSleep()
		require.InDelta(t, int(time.Since(began)/tick), sinceContact(leader, down, 2), 3)

		c.net.isolate(down.id, false)
		require.NoError(t, c.start(down))
		c.within(election-2*tick, "catch-up before it campaigns", func() bool { return len(down.ledgers[2].snapshot()) == 1 })
		c.awaitSleep()
	})
}

// Property: R28
func TestClosingASleepingReplicaIsNoticed(t *testing.T) {
	for _, lost := range []bool{false, true} {
		closeOn := func(c *sleepCluster, n *node) {
			c.cutOneWay([]*node{n}, c.nodes, lost)
			require.NoError(c.t, n.host.CloseGroup(c.t.Context(), replicaOf(2, n.id)))
			virtual.Sleep(2 * tick)
			c.cutOneWay([]*node{n}, c.nodes, false)
		}
		t.Run(fmt.Sprint("wake record lost=", lost), func(t *testing.T) {
			withSleepingGroups(t, 1, func(t *testing.T, c *sleepCluster) {
				leader := c.leader(2)
				closeOn(c, leader)
				c.within(20*time.Second, "a new leader", c.ledBy(c.without(leader)))
			})
			withSleepingGroups(t, 1, func(t *testing.T, c *sleepCluster) {
				leader := c.leader(2)
				follower := c.without(leader)[0]
				closeOn(c, follower)
				virtual.Sleep(4*election - tick)
				leader.group(2).Status() // an awake group refreshes it on the next tick
				virtual.Sleep(tick)
				require.InDelta(t, 40, sinceContact(leader, follower, 2), 4)
			})
		})
	}
}

// Property: R28
func TestLostSleepRecordCausesNoElection(t *testing.T) {
	withSleepingGroups(t, 1, func(t *testing.T, c *sleepCluster) {
		leader, elections := c.leader(2), c.total(electionsWon)
		for delay := range 10 {
			c.mustPropose(2, "a")
			virtual.Sleep(time.Duration(delay) * tick)
			c.cutOneWay([]*node{leader}, c.nodes, true)
			virtual.Sleep(tick)
			c.cutOneWay([]*node{leader}, c.nodes, false)
			c.awaitSleep()
		}
		require.Equal(t, elections, c.total(electionsWon))
	})
}

func TestGroupStaysAwakeWithPeerThatCannotSleep(t *testing.T) {
	withSleepingGroups(t, 1, func(t *testing.T, c *sleepCluster) {
		leader := c.leader(2)
		old := c.without(leader)[0]
		c.stop(old)
		c.config = nil
		require.NoError(t, c.start(old))
		virtual.Sleep(4 * election)
		for range 40 {
			virtual.Sleep(tick)
			require.Equal(t, raftlog.RoleFollower, old.group(2).Status().Role)
			require.Zero(t, leader.host.Stats().GroupsAsleep)
		}
	})
}

func TestBusyLoopKeepsLeadershipUntilStallTimeout(t *testing.T) {
	withSleepingGroups(t, 4, func(t *testing.T, c *sleepCluster) {
		leader, elections := c.leader(2), c.total(electionsWon)
		block := func(d time.Duration, nodes ...*node) {
			c.mustPropose(2, "wakes one group")
			for _, n := range nodes {
				n.group(2).OnTurn(func() { time.Sleep(d) })
			}
			virtual.Sleep(tick)
			leader.group(2).Propose([]byte("keeps it awake"), func(raftlog.Proposal) {})
		}
		for _, nodes := range [][]*node{{leader}, c.without(leader)} {
			block(3*election, nodes...)
			virtual.Sleep(3 * election)
			c.awaitSleep()
			require.Equal(t, elections, c.total(electionsWon))
		}
		block(10*time.Second, leader)
		c.within(9*time.Second, "a stuck node is replaced", c.ledBy(c.without(leader)))
	})
}

func TestMassFailOverElectsOncePerGroup(t *testing.T) {
	longtest.Skip(t)
	withSleepingGroups(t, 700, func(t *testing.T, c *sleepCluster) {
		old := c.nodes[0]
		for _, g := range c.groups {
			if n := c.leader(g); n != old {
				go func() { _ = n.group(g).TransferLeadership(t.Context(), replicaOf(g, old.id)) }()
			}
		}
		c.awaitSleep()
		require.True(t, c.ledBy([]*node{old})())
		c.stop(old)
		c.within(2*election, "new leaders", c.ledBy(c.without(old)))
		c.awaitSleep()
		for _, g := range c.groups {
			require.Equal(t, old.group(g).Status().Term+1, c.leader(g).group(g).Status().Term)
		}
	})
}

// After any faults, and without being used, every group ends up asleep with one
// leader that all replicas know, and with equal logs.
//
// Property: R28
func TestSleepUnderRandomFaults(t *testing.T) {
	for seed := range uint64(*sleepSeeds) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withSleepingGroups(t, 3, func(t *testing.T, c *sleepCluster) {
				rng := rand.New(rand.NewPCG(seed, 28))
				for range 40 {
					c.randomStep(rng)
					virtual.Sleep(time.Duration(rng.IntN(25<<rng.IntN(7))) * time.Millisecond)
				}
				c.cutOneWay(c.nodes, c.nodes, false)
				c.setLatency(time.Millisecond)
				virtual.Sleep(4 * election)
				c.awaitSleep()
				for _, g := range c.groups {
					want := c.leader(g).group(g).Status()
					for _, n := range c.nodes {
						s := n.group(g).Status()
						require.Equal(t, []any{want.Replica, want.Term, want.Last, true}, []any{s.Leader, s.Term, s.Applied, s.Readable})
					}
					c.settle(g)
				}
			})
		})
	}
}

func (c *cluster) setLatency(d time.Duration) {
	c.net.mu.Lock()
	defer c.net.mu.Unlock()
	c.net.latency = d
}

func (c *sleepCluster) randomStep(rng *rand.Rand) {
	n, g := c.nodes[rng.IntN(3)], c.groups[rng.IntN(len(c.groups))]
	switch rng.IntN(10) {
	case 0, 1:
		c.cutOneWay([]*node{n}, c.without(n)[rng.IntN(2):], true)
	case 2, 3:
		c.cutOneWay(c.nodes, c.nodes, false)
	case 4:
		c.stop(n)
		require.NoError(c.t, c.start(n))
	case 5: // lowering it reorders frames
		c.setLatency(time.Millisecond << rng.IntN(9))
	case 6:
		_ = n.group(g).TransferLeadership(c.t.Context(), 0)
	default:
		for _, n := range c.nodes {
			n.group(g).Propose(fmt.Append(nil, rng.Int()), func(raftlog.Proposal) {})
		}
	}
}

const (
	crowd         = 80 // groups; enough for coasting
	electionTicks = int(election / tick)
)

// runBusy passes ticks while every group gets a proposal often enough to stay awake.
// If each is not nil, it is called after every tick.
func (c *sleepCluster) runBusy(ticks int, each func()) {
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
		withSleepingGroups(t, groups, func(t *testing.T, c *sleepCluster) {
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
	closeReplicas := func(c *sleepCluster, g raftlog.GroupID, nodes ...*node) {
		for _, n := range nodes {
			go func() { _ = n.host.CloseGroup(c.t.Context(), replicaOf(g, n.id)) }()
		}
	}
	t.Run("followers campaign", func(t *testing.T) {
		withSleepingGroups(t, crowd, func(t *testing.T, c *sleepCluster) {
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
		withSleepingGroups(t, crowd, func(t *testing.T, c *sleepCluster) {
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

// Node 1 has its own timing and leads every group, as it may in a rolling restart.
func TestMixedTiming(t *testing.T) {
	longtest.SkipSlow(t)
	for _, tc := range []struct {
		name   string
		groups int
		timing raftlog.Config
	}{
		{"longer tick on a crowded host", 96, raftlog.Config{Tick: 4 * tick}},
		{"tick above the others' timeout", 4, raftlog.Config{Tick: 4 * election}},
		{"more ticks", 4, raftlog.Config{Tick: tick, ElectionTicks: 100, HeartbeatTicks: 30}},
		{"shorter tick", 4, raftlog.Config{Tick: tick / 10}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				c := &sleepCluster{cluster: newCluster(t, 1, 3, tc.groups)}
				odd := c.nodes[0]
				c.config = func(cfg *raftlog.Config) {
					cfg.Sleep = func() bool { return true }
					if cfg.Node == odd.id {
						cfg.Tick, cfg.ElectionTicks, cfg.HeartbeatTicks = tc.timing.Tick, tc.timing.ElectionTicks, tc.timing.HeartbeatTicks
					}
				}
				defer c.stopAll()
				c.startAll()
				oddTimeout, _ := odd.host.ElectionTimeout()
				longest := max(election, oddTimeout)

				// Whichever node leads, it keeps its groups, busy or idle.
				for _, n := range c.nodes[:2] {
					c.within(time.Minute, "leaders", c.ledBy(c.nodes))
					virtual.Sleep(election)
					for _, g := range c.groups {
						if l := c.leader(g); l != n {
							go func() { _ = l.group(g).TransferLeadership(t.Context(), replicaOf(g, n.id)) }()
						}
					}
					c.within(election, "transfers", c.ledBy([]*node{n}))
					elections := c.total(electionsWon)
					c.runBusy(5*electionTicks, nil)
					virtual.Sleep(2 * longest)
					require.Equal(t, tc.groups-1, n.host.Stats().GroupsAsleep)
					c.runBusy(electionTicks, nil)
					require.Equal(t, elections, c.total(electionsWon))
					require.True(t, c.ledBy([]*node{n})())
				}

				// A crash is noticed within the longest timeout.
				c.stop(c.nodes[1])
				c.within(4*longest, "new leaders", c.ledBy(slices.Delete(slices.Clone(c.nodes), 1, 2)))
			})
		})
	}
}
