package planner

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// placedOn returns a partition whose replica IDs equal their node IDs.
func placedOn(index int, nodes ...int) metastore.Partition {
	p := metastore.Partition{Index: uint32(index), Group: raftlog.GroupID(index)}
	for _, n := range nodes {
		p.Replicas = append(p.Replicas, metastore.Assignment{Replica: raftlog.ReplicaID(n), Node: raftlog.NodeID(n)})
	}
	return p
}

// From any placement, planning ends with the configured number of replicas, none on
// the lost node, in as many zones as possible.
func TestResizingPlansConverge(t *testing.T) {
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 0))
		members := []metastore.Member{{Node: 1, Zone: "0", Liveness: metastore.Liveness{Dead: true}}}
		nodes, zones := []int{1}, map[string]bool{}
		for n := range 5 + r.IntN(3) {
			m := metastore.Member{Node: raftlog.NodeID(n + 2), Zone: fmt.Sprint(r.IntN(4))}
			members, nodes, zones[m.Zone] = append(members, m), append(nodes, n+2), true
		}
		want := 1 + r.IntN(5)
		topic := metastore.Topic{State: metastore.TopicActive, Config: metastore.TopicConfig{Replicas: uint32(want)}}
		for i := range 12 {
			r.Shuffle(len(nodes), func(a, b int) { nodes[a], nodes[b] = nodes[b], nodes[a] })
			topic.Partitions = append(topic.Partitions, placedOn(i, nodes[:3+r.IntN(3)]...))
		}
		for round := 0; ; round++ {
			moves := newPlanner(members, []metastore.Topic{topic}).run(8, planPolicy{balance: true, lost: []raftlog.NodeID{1}}).Moves
			if len(moves) == 0 {
				break
			}
			require.Less(t, round, 50, "seed %d", seed)
			require.LessOrEqual(t, len(moves), 8)
			for _, m := range moves {
				p := &topic.Partitions[m.Partition]
				p.Replicas = slices.DeleteFunc(p.Replicas, func(a metastore.Assignment) bool { return a.Replica == m.Remove })
				if m.To != 0 {
					p.Replicas = append(p.Replicas, placedOn(0, int(m.To)).Replicas...)
				}
			}
		}
		for _, p := range topic.Partitions {
			used := map[string]bool{}
			for _, a := range p.Replicas {
				require.False(t, members[a.Node-1].Liveness.Dead, "seed %d", seed)
				used[members[a.Node-1].Zone] = true
			}
			require.Len(t, p.Replicas, want, "seed %d", seed)
			require.Len(t, used, min(want, len(zones)), "seed %d", seed)
		}
	}
}

func TestResizingPlansAroundADeadNode(t *testing.T) {
	members := []metastore.Member{{Node: 1}, {Node: 2}, {Node: 3}, {Node: 4, Liveness: metastore.Liveness{Dead: true}}}
	topics := []metastore.Topic{{
		State: metastore.TopicActive, Config: metastore.TopicConfig{Replicas: 3}, MinReplicas: 1,
		Partitions: []metastore.Partition{placedOn(0, 1, 2, 3), placedOn(1, 1, 4)},
	}}
	plan := newPlanner(members, topics).run(8, planPolicy{lost: []raftlog.NodeID{4}})
	require.Empty(t, plan.Moves, "a partition without a quorum takes no slot")

	plan = PlannedDrain(members, topics, 3)
	require.Empty(t, plan.Blocked, "a topic that follows the cluster needs no spare node")
	require.Equal(t, metastore.MoveRequest{Remove: 3}, plan.Moves[0].MoveRequest)
	topics[0].MinReplicas = 0
	require.Len(t, PlannedDrain(members, topics, 3).Blocked, 1)
}
