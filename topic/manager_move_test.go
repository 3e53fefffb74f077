package topic_test

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// requireFrom is requireOn for a partition 0 that starts at the given offset.
func requireFrom(t *testing.T, n *rig.Node, top metastore.Topic, start storage.Offset, want map[storage.Offset]string) {
	t.Helper()
	rig.RequireRange(t, n, top, 0, start, want)
}

// A follower or leader moves to an empty node under load. The new replica has all records and
// the producer state, the old one is detached, and writes pause only briefly.
//
// Property: M1, R32
func TestAReplicaMoves(t *testing.T) {
	for _, what := range []string{"a follower", "the leader", "the only one"} {
		t.Run(what, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				var mu sync.Mutex
				var phases []topic.MovePhase
				c := rig.StartForMoves(t, 4, 1, func(cfg *topic.Config) {
					cfg.OnMove = func(p topic.MoveProgress) {
						mu.Lock()
						defer mu.Unlock()
						if n := len(phases); n == 0 || phases[n-1] != p.Phase {
							phases = append(phases, p.Phase)
						}
					}
				})
				keepGarbage(c)
				replicas := uint32(3)
				if what == "the only one" {
					replicas = 1
				}
				top, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Replicas: replicas})
				require.NoError(t, err)
				leader := c.Leader("orders", 0)
				to := c.Off("orders", 0)
				from := leader.ID
				if what == "a follower" {
					from = c.On("orders", 0)[0]
					if from == leader.ID {
						from = c.On("orders", 0)[1]
					}
				}
				// This batch is resent later, to check that the copy deduplicates it.
				batch := func() []byte {
					info := batch.Info{Incarnation: top.Incarnation, Producer: topic.ProducerBatch{ID: 77, First: 0}}
					return rig.Encode(info, time.Now(), rig.Record("once"))
				}
				send := func(n *rig.Node) (storage.Offset, error) {
					response, err := n.Topics.HandleCall(t.Context(), 99, "topic.produce", topic.EncodeProduce(top.Incarnation, 0, batch()))
					require.NoError(t, err)
					return topic.DecodeProduced(response)
				}
				first, err := send(leader)
				require.NoError(t, err)
				load := c.Node(2).ProduceSteadily(t, "orders", 0, 4000)
				rig.Pass(2 * time.Second) // four segments

				require.NoError(t, c.Node(3).Topics.MoveReplica(t.Context(), rig.At("orders", 0), from, to))
				c.Moved("orders", 0)
				require.Contains(t, c.On("orders", 0), to)
				require.NotContains(t, c.On("orders", 0), from)
				require.Len(t, c.On("orders", 0), int(replicas))
				want := load.End(t)
				require.Greater(t, len(want), 300)
				require.Less(t, load.Longest, 3*time.Second)
				c.AwaitConf(t, top, 0)
				rig.RequireOn(t, c.Node(to), top, 0, want)
				require.Positive(t, c.Node(to).Topics.Stats().FilledIn)
				require.EqualValues(t, 1, c.Node(to).Topics.Stats().Fills)
				require.GreaterOrEqual(t, len(phases), 4)
				require.Equal(t, topic.MoveFinished, phases[len(phases)-1])
				if what != "the leader" { // a new leader reports the phases again
					require.True(t, slices.IsSorted(phases), "%v", phases)
				}

				// The old replica is detached, but its files remain.
				rig.Settle(t, "set aside", func() bool { return c.Node(from).Group(top.Incarnation, 0) == nil })
				rig.Settle(t, "set aside durably", func() bool {
					states := c.Node(from).Host.Replicas()
					return slices.ContainsFunc(states, func(st storage.ReplicaState) bool {
						return st.Group == top.Partitions[0].Group && st.Status == storage.ReplicaSetAside
					})
				})
				for _, s := range c.Node(from).Topics.Status() {
					require.NotEqual(t, "orders", s.Topic)
				}

				// The new replica leads and recognizes the duplicate.
				rig.Settle(t, "the new one leads", func() bool {
					l := c.Leader("orders", 0)
					if l.ID == to {
						return true
					}
					id, _ := c.Partition("orders", 0).On(to)
					_ = l.Group(top.Incarnation, 0).TransferLeadership(t.Context(), id)
					return false
				})
				again, err := send(c.Node(to))
				require.NoError(t, err)
				require.Equal(t, first, again)

				// The same holds after a restart.
				c.Crash(to, simfs.Strict)
				c.Start(to)
				rig.RequireOn(t, c.Node(to), top, 0, want)
				require.EqualValues(t, 0, c.Node(to).Topics.Stats().Fills)
			})
		})
	}
}

// A move to a dead node is canceled after two minutes by the leader's clock, leaving the
// partition unchanged.
//
// Property: M3
func TestAMoveToADeadNodeIsCancelled(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.StartForMoves(t, 4, 1, nil)
		top, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{})
		require.NoError(t, err)
		to := c.Off("orders", 0)
		c.Crash(to, simfs.Strict)
		before := c.Partition("orders", 0)
		require.NoError(t, c.Running()[0].Topics.MoveReplica(t.Context(), rig.At("orders", 0), before.Replicas[0].Node, to))
		rig.Settle(t, "it learns", func() bool {
			s := c.Leader("orders", 0).Group(top.Incarnation, 0).Status()
			return len(s.Conf.Learners) == 1
		})
		c.MarkDead(to)
		rig.Pass(119 * time.Second)
		require.NotNil(t, c.Partition("orders", 0).Target)
		begun := time.Now()
		c.Moved("orders", 0)
		require.Less(t, time.Since(begun), 10*time.Second)
		require.Equal(t, before.Replicas, c.Partition("orders", 0).Replicas)
		c.AwaitConf(t, top, 0)
		// The node returns and drops the replica.
		c.Start(to)
		rig.Settle(t, "nothing is left", func() bool { return c.Node(to).Group(top.Incarnation, 0) == nil })
		_, err = rig.NewProducer(t, c.Running()[0], topic.ProducerConfig{}).Produce(t.Context(), "orders", rig.Record("x"))
		require.NoError(t, err)
	})
}

// MoveReplica cannot exceed the topic's replica count.
func TestAPartitionHasEnoughReplicas(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.StartForMoves(t, 4, 1, nil)
		_, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Replicas: 2})
		require.NoError(t, err)
		before := c.Partition("orders", 0)
		err = c.Node(1).Topics.MoveReplica(t.Context(), rig.At("orders", 0), 0, c.Off("orders", 0))
		require.ErrorIs(t, err, topic.ErrEnoughReplicas)
		require.Equal(t, raftlog.OutcomeRefused, raftlog.OutcomeOf(err))
		rig.SaysWhere(t, err, "orders/0", "2")
		require.Equal(t, before, c.Partition("orders", 0))
	})
}

// A draining node is emptied under load, with at most eight moves at a time. An empty node gets
// its share. A dead node keeps its replicas, and their partitions report it as silent.
//
// Property: M1, M2
func TestANodeIsEmptiedAndFilled(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 4, 1)
		c.Config = func(cfg *topic.Config) { cfg.NoHandBack = true }
		c.StartAll()
		c.WaitCaughtUp()
		top, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Partitions: 8})
		require.NoError(t, err)
		load := c.Node(2).ProduceSteadily(t, "orders", 3, 500)
		most := 0
		watch := func() { most = max(most, len(c.Node(1).Meta.Moves())) }
		holds := func(id raftlog.NodeID) (n int) {
			for i := range top.Partitions {
				if slices.Contains(c.On("orders", uint32(i)), id) {
					n++
				}
			}
			return n
		}
		require.Equal(t, 6, holds(4))
		c.Depart(4, metastore.Drains)
		rig.Settle(t, "it is empty", func() bool { watch(); return holds(4) == 0 })
		require.Greater(t, most, 1)
		require.LessOrEqual(t, most, metastore.MaxMoves)
		rig.Settle(t, "nothing is open on it", func() bool { return len(c.Node(4).Topics.Status()) == 0 })

		c.Depart(4, metastore.Stays)
		rig.Settle(t, "it has its share", func() bool { return holds(4) == 6 && len(c.Node(1).Meta.Moves()) == 0 })
		rig.Pass(2 * time.Second)
		require.Equal(t, 6, holds(4), "and no more")
		want := load.End(t)
		require.Less(t, load.Longest, 3*time.Second)
		for _, id := range c.On("orders", 3) {
			rig.RequireOn(t, c.Node(id), top, 3, want)
		}

		c.Crash(4, simfs.Strict)
		c.MarkDead(4)
		rig.Pass(30 * time.Second)
		require.Equal(t, 6, holds(4))
		rig.Settle(t, "six lack a copy", func() bool {
			lacking := 0
			for _, n := range c.Running() {
				for _, s := range n.Topics.Status() {
					if slices.Equal(s.Silent, []raftlog.NodeID{4}) {
						lacking++
					}
				}
			}
			return lacking == 6
		})
	})
}

// Replicas move all the time, while nodes crash, are cut off, and lose power.
func TestReplicasMoveWhileNodesFail(t *testing.T) {
	longtest.SkipSlow(t)
	for seed := range runs(3) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				x := &chaos{Cluster: rig.New(t, 4, 100+seed), partitions: 2}
				x.acked, x.shown = map[topic.Position]string{}, map[topic.Position]string{}
				x.Config = func(cfg *topic.Config) {
					cfg.CallTimeout, cfg.FetchWait = 2*time.Second, time.Second
					cfg.NoBalance = true
				}
				x.ctx, x.stop = context.WithCancel(t.Context())
				x.StartAll()
				x.WaitCaughtUp()
				x.Create("orders", uint32(x.partitions))
				rng := rand.New(rand.NewPCG(seed, 5))
				x.SetLoss(0.02)
				for _, n := range x.Running()[:2] {
					x.load(n, seed)
				}
				moves := 0
				for range 7 {
					rig.Pass(time.Duration(rng.IntN(1500)) * time.Millisecond)
					part := uint32(rng.IntN(x.partitions))
					ctx, cancel := context.WithTimeout(x.ctx, 3*time.Second)
					n := x.Running()[rng.IntN(len(x.Running()))]
					if top, err := n.Meta.Topic("orders"); err == nil {
						p := top.Partitions[part]
						to := raftlog.NodeID(1)
						for _, busy := p.On(to); busy; _, busy = p.On(to) {
							to++
						}
						if n.Topics.MoveReplica(ctx, rig.At("orders", part), p.Replicas[rng.IntN(len(p.Replicas))].Node, to) == nil {
							moves++
						}
					}
					cancel()
					if rng.IntN(2) == 0 {
						x.disturbAmong(rng, seed, 4)
					}
				}
				x.stop()
				x.work.Wait()
				x.SetLoss(0)
				x.StartAll()
				for part := range uint32(x.partitions) {
					x.Moved("orders", part)
					top, err := x.Node(1).Meta.Topic("orders")
					require.NoError(t, err)
					x.AwaitConf(t, top, part)
				}
				t.Log("moves:", moves, "acknowledged:", x.verify())
			})
		})
	}
}

// A node regains its leaderships gradually after an outage, but not while it drains.
func TestLeadershipsAreHandedBack(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 9)
		leads := func() map[raftlog.NodeID]int {
			m := map[raftlog.NodeID]int{}
			for _, n := range c.Running() {
				for _, s := range n.Topics.Status() {
					if s.Role == raftlog.RoleLeaderActive {
						m[n.ID]++
					}
				}
			}
			return m
		}
		// Check each partition, not only the count: a leadership that was misplaced before the
		// crash may transfer at once.
		asPreferred := func() bool {
			top, err := c.Node(1).Meta.Topic("orders")
			require.NoError(t, err)
			led := 0
			for _, n := range c.Running() {
				for _, s := range n.Topics.Status() {
					if s.Role == raftlog.RoleLeaderActive && top.Partitions[s.Partition].Replicas[0].Node == n.ID {
						led++
					}
				}
			}
			return led == 9
		}
		rig.Settle(t, "all lead where they should", asPreferred)
		c.Crash(2, simfs.Strict)
		rig.Settle(t, "others lead", func() bool { m := leads(); return m[1]+m[3] == 9 })
		c.Start(2)
		rig.Pass(ledForTest)
		require.Zero(t, leads()[2], "not at once")
		rig.Settle(t, "handed back", asPreferred)
		var handed uint64
		for _, n := range c.Running() {
			handed += n.Topics.Stats().HandedBack
		}
		require.GreaterOrEqual(t, handed, uint64(3))

		c.WaitCaughtUp()
		c.Crash(3, simfs.Strict)
		rig.Settle(t, "others lead", func() bool { m := leads(); return m[1]+m[2] == 9 })
		c.Depart(3, metastore.Drains)
		c.Start(3)
		rig.Pass(30 * time.Second)
		require.Zero(t, leads()[3])
	})
}

// ledForTest is below the 15 s before a transfer, because the elections were not simultaneous.
const ledForTest = 10 * time.Second
