package metastore

import (
	"context"
	"fmt"
	"hash/fnv"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/raftlog"
)

func makeDisposable(members []Member, node raftlog.NodeID) changeMember {
	return changeMember{setDeparture{node, raftlog.Nonce{byte(node)}, Stays}, true, false, digestMembers(members)}
}

// randomFleet returns a state with members of every kind, and some to avoid.
func randomFleet(t *testing.T, r *rand.Rand) (v memView, a avoidance) {
	g := testGenesis(1 + r.IntN(8))
	v = seeded(t, g).atVersion(t, OldestVersion)
	for _, m := range g.Members {
		v.mustApply(t, setZone{m.Node, m.Nonce, fmt.Sprint(r.IntN(3))})
		if r.IntN(3) > 0 {
			v.mustApply(t, makeDisposable(newTx(v).members(), m.Node))
			if r.IntN(2) == 0 {
				a.Recent = append(a.Recent, m.Node)
			}
		}
		if r.IntN(4) == 0 {
			a.Stopping = append(a.Stopping, m.Node)
		}

		switch r.IntN(8) {
		case 0:
			v.mustApply(t, markDead{{m.Node, 0}})
		case 1:
			v.mustApply(t, setImpairment{m.Node, DiskFull})
		}
	}
	return v, a
}

func TestPlacementAvoidsMembersWhereThereAreEnoughOthers(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 1))
	placements := fnv.New64a()
	for range 300 {
		v, a := randomFleet(t, r)
		replicas := 1 + r.IntN(5)
		create := createTopic{inc(1), "orders", TopicConfig{Partitions: 6, Replicas: uint32(replicas)}}

		_, plain := maps.Clone(v).exec(t, create)
		got, err := v.exec(t, placeAvoiding{a, create})
		require.Equal(t, plain, err)
		if err != nil {
			continue
		}

		members := newTx(v).members()
		healthy := func(m Member) bool { return !m.Liveness.Dead && m.Liveness.Impairment == NotImpaired }
		staying := func(m Member) bool { return !m.Liveness.Dead && !slices.Contains(a.Stopping, m.Node) }
		usable := func(m Member) bool { return healthy(m) && staying(m) }
		count := func(of []Member, is func(Member) bool) int {
			return len(of) - len(slices.DeleteFunc(slices.Clone(of), is))
		}
		majority := replicas/2 + 1

		for _, p := range got.(*Topic).Partitions {
			var holders []Member
			for _, replica := range p.Replicas {
				holders = append(holders, members[replica.Node-1])
				fmt.Fprintln(placements, uint64(replica.Node))
			}
			require.Len(t, holders, replicas)
			require.True(t, usable(holders[0]) || count(members, usable) == 0, "the preferred leader")

			if count(members, staying) >= replicas && count(members, usable) >= majority {
				require.Equal(t, replicas, count(holders, staying))
			}
			for name, is := range map[string]func(Member) bool{
				"healthy":    healthy,
				"fixed":      func(m Member) bool { return usable(m) && !m.Liveness.Disposable },
				"not recent": func(m Member) bool { return usable(m) && !slices.Contains(a.Recent, m.Node) },
			} {
				if count(members, is) >= majority {
					require.GreaterOrEqual(t, count(holders, is), majority, name)
				}
			}
		}
	}
	golden(t, "placement.v9", fmt.Sprintf("%x\n", placements.Sum64()))
}

func TestAvoidingPlacementStillSpreadsZonesAndLoad(t *testing.T) {
	nodes := candidates(6)
	for i := range nodes {
		nodes[i].Zone = fmt.Sprint(i % 3)
		nodes[i].Disposable = i >= 3
	}

	for _, on := range (avoidance{}).place(nodes, 60, 3) {
		require.ElementsMatch(t, []raftlog.NodeID{0, 1, 2}, []raftlog.NodeID{on[0] % 3, on[1] % 3, on[2] % 3})
	}
	require.LessOrEqual(t, spread(nodes[:3], holds), uint64(1))
	require.LessOrEqual(t, spread(nodes[3:], holds), uint64(1))
	require.LessOrEqual(t, spread(nodes, leads), uint64(2))
}

func TestTheLeaderNamesMembersToAvoidInEveryPlacement(t *testing.T) {
	for _, via := range []raftlog.NodeID{1, 2} {
		inCluster(t, 4, func(t *testing.T, c *fakeCluster) {
			ctx := t.Context()
			leader := c.nodes[1].store
			leader.config.Avoid = func(context.Context) (stopping, recent []raftlog.NodeID) { return []raftlog.NodeID{3}, nil }
			require.NoError(t, leader.SetVersion(ctx, OldestVersion))

			s := c.nodes[via].store
			config := TopicConfig{Partitions: 4}
			topic, err := s.CreateTopic(ctx, TopicSpec{Name: "created", Config: config})
			require.NoError(t, err)
			_, err = s.StageTopic(ctx, "staged", config)
			require.NoError(t, err)
			_, err = s.Seed(ctx, InitialState{Topics: []TopicSpec{{Name: "seeded", Config: config}}})
			require.NoError(t, err)
			_, err = s.AddPartitions(ctx, topic.Incarnation, 8)
			require.NoError(t, err)
			_, err = s.GrowTopic(ctx, topic.Incarnation, 12)
			require.NoError(t, err)

			for node, want := range map[raftlog.NodeID]uint64{3: 0, 4: 20} {
				replicas, _, err := s.Load(node)
				require.NoError(t, err)
				require.Equal(t, want, replicas)
			}
		})
	}
}

func TestPlacementKeepsItsCommandUnlessThereIsSomethingToAvoid(t *testing.T) {
	for _, version := range []uint64{OldestVersion - 1, OldestVersion} {
		inCluster(t, 2, func(t *testing.T, c *fakeCluster) {
			s := c.nodes[1].store
			require.NoError(t, s.SetVersion(t.Context(), version))
			data := encodeCommand(addPartitions{inc(1), 2})
			require.Equal(t, data, s.withAvoidance(t.Context(), data), "all are fixed")

			_, err := s.propose(t.Context(), makeDisposable(s.Members(), 1))
			require.NoError(t, err)
			require.Equal(t, version == OldestVersion, typeOf(s.withAvoidance(t.Context(), data)) == typePlaceAvoiding)

			_, err = s.propose(t.Context(), makeDisposable(s.Members(), 2))
			require.NoError(t, err)
			require.Equal(t, data, s.withAvoidance(t.Context(), data), "all are disposable")
		})
	}
}

func TestOnlyAPlacementCanAvoidMembers(t *testing.T) {
	for _, c := range []command{noop{}, placeAvoiding{Command: addPartitions{inc(1), 2}}} {
		_, err := decodeCommand(encodeCommand(placeAvoiding{Command: c}), NewestCommand)
		require.ErrorIs(t, err, errMalformed)
	}
}
