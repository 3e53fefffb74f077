package planner

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/upkeep/move"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// bytesOn returns what each node holds of a topic whose partitions have these sizes.
func bytesOn(topic metastore.Topic, sizes map[raftlog.GroupID]int64) map[raftlog.NodeID]int64 {
	used := map[raftlog.NodeID]int64{}
	for _, p := range topic.Partitions {
		for _, a := range p.Replicas {
			used[a.Node] += sizes[p.Group]
		}
	}
	return used
}

// skewedSizes returns partition sizes of which some are zero and a few are large.
func skewedSizes(r *rand.Rand, topic metastore.Topic) map[raftlog.GroupID]int64 {
	sizes := map[raftlog.GroupID]int64{}
	for _, p := range topic.Partitions {
		sizes[p.Group] = []int64{0, 10, 10, 100}[r.IntN(4)] * (50 + r.Int64N(100))
	}
	return sizes
}

// Nodes that are 85% to 100% full get three large neighbors. Afterwards none is nearly full, and no log
// has come back to a node that it left.
func TestPlansRelieveFullDisks(t *testing.T) {
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 0))
		old := 3 + r.IntN(3)
		members := membersWith(make([]metastore.Liveness, old+3)...)
		topic := scattered(r, 12+r.IntN(24), 1+r.IntN(3), old)
		sizes := skewedSizes(r, topic)

		disks := map[raftlog.NodeID]*move.Disk{}
		for _, m := range members {
			disks[m.Node] = &move.Disk{Capacity: 1 << 20, Logs: sizes}
		}
		for node, used := range bytesOn(topic, sizes) {
			disks[node].Capacity = used * 100 / (85 + r.Int64N(16))
		}

		left := map[[2]int]bool{}
		for _, m := range settle(t, members, topic, planPolicy{balance: true, disks: disks}) {
			require.False(t, left[[2]int{int(m.Partition), int(m.To)}], "seed %d", seed)
			left[[2]int{int(m.Partition), int(m.From)}] = true
		}
		for node, used := range bytesOn(topic, sizes) {
			require.LessOrEqual(t, used, disks[node].Capacity*8/10+1, "seed %d", seed)
		}
	}
}

// With any disks and zones, planning ends and fills no disk. It also comes to rest while the free space fluctuates.
func TestPlansDoNotOscillateOnTightDisks(t *testing.T) {
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 0))
		members := membersWith(make([]metastore.Liveness, 4+r.IntN(5))...)
		topic := scattered(r, 24, 1+r.IntN(3), len(members)-1)
		sizes := skewedSizes(r, topic)

		policies := [2]planPolicy{}
		for i := range policies {
			policies[i] = planPolicy{balance: true, disks: map[raftlog.NodeID]*move.Disk{}}
		}
		for i, m := range members {
			capacity := r.Int64N(60_000) - 1000
			policies[0].disks[m.Node] = &move.Disk{Capacity: capacity, Logs: sizes}
			policies[1].disks[m.Node] = &move.Disk{Capacity: capacity * (96 + r.Int64N(9)) / 100, Logs: sizes}
			if seed%2 == 0 {
				members[i].Zone = fmt.Sprint(r.IntN(3))
			}
		}

		moves := settle(t, members, topic, policies[0])
		used := bytesOn(topic, sizes)
		for _, m := range moves {
			require.LessOrEqual(t, used[m.To], policies[0].disks[m.To].Capacity, "seed %d", seed)
		}
		for round := 1; len(settle(t, members, topic, policies[round%2])) > 0; round++ {
			require.Less(t, round, 10, "seed %d", seed)
		}
	}
}

// Below cluster version 8, the planner knows only which disks are full.
func TestPlansTakeReplicasFromFullNodesOfUnknownSize(t *testing.T) {
	members := membersWith(metastore.Liveness{Impairment: metastore.DiskFull}, metastore.Liveness{})
	require.Len(t, settle(t, members, topicOf(1, placedOn(0, 1), placedOn(1, 1)), planPolicy{balance: true}), 1)
}

// settleLeaders changes preferred leaders until the planner is content.
func settleLeaders(t *testing.T, members []metastore.Member, topics ...metastore.Topic) {
	for range 100 {
		changes := newPlanner(members, topics).balanceLeaders()
		if len(changes) == 0 {
			return
		}
		for _, c := range changes {
			replicas := c.part.Replicas
			at := slices.IndexFunc(replicas, func(a metastore.Assignment) bool { return a.Replica == c.leader })
			replicas[0], replicas[at] = replicas[at], replicas[0]
		}
	}
	t.Fatal("planning does not end")
}

// leadersOn counts the preferred leaders of nodes 1 to nodes.
func leadersOn(nodes int, topics ...metastore.Topic) []int {
	leads := make([]int, nodes)
	for _, topic := range topics {
		for _, p := range topic.Partitions {
			leads[p.Replicas[0].Node-1]++
		}
	}
	return leads
}

func TestPlansEvenOutLeaders(t *testing.T) {
	gap := func(leads []int) int { return slices.Max(leads) - slices.Min(leads) }
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 0))
		nodes := 3 + r.IntN(10)
		members := membersWith(make([]metastore.Liveness, nodes)...)

		var topics []metastore.Topic
		for i := range 1 + r.IntN(4) {
			topic := scattered(r, nodes+r.IntN(30), 3, nodes)
			topic.Incarnation[0] = byte(i)
			settle(t, members, topic, planPolicy{balance: true})
			topics = append(topics, topic)
		}

		settleLeaders(t, members, topics...)
		require.LessOrEqual(t, gap(leadersOn(nodes, topics...)), 1, "seed %d", seed)
		for _, topic := range topics {
			require.LessOrEqual(t, gap(leadersOn(nodes, topic)), 2, "seed %d", seed)
		}
	}
}

func TestPlansPassLeadersAlongHealthyNodes(t *testing.T) {
	members := membersWith(make([]metastore.Liveness, 3)...)
	topic := topicOf(2, placedOn(0, 1, 2), placedOn(1, 1, 2), placedOn(2, 2, 3))

	members[1].Liveness.Impairment = metastore.DiskFull
	settleLeaders(t, members, topic)
	require.Equal(t, []int{2, 1, 0}, leadersOn(3, topic))

	members[1].Liveness.Impairment = metastore.NotImpaired
	settleLeaders(t, members, topic)
	require.Equal(t, []int{1, 1, 1}, leadersOn(3, topic))
}
