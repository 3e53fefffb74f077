package planner

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/upkeep/move"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// planGrowth plans for 300 partitions on node 1 of three. size gives the bytes of each.
func planGrowth(size func(partition int) int64) []PlannedMove {
	members := []metastore.Member{{Node: 1}, {Node: 2}, {Node: 3}}
	disks := map[raftlog.NodeID]*move.Disk{}
	for _, m := range members {
		disks[m.Node] = &move.Disk{Capacity: 1 << 50, Logs: map[raftlog.GroupID]int64{}}
	}

	topic := metastore.Topic{State: metastore.TopicActive, Config: metastore.TopicConfig{Replicas: 3}, MinReplicas: 1}
	for i := range 300 {
		topic.Partitions = append(topic.Partitions, placedOn(i, 1))
		disks[1].Logs[raftlog.GroupID(i)] = size(i)
	}

	policy := planPolicy{pairs: true, disks: disks}
	return newPlanner(members, []metastore.Topic{topic}).run(metastore.MaxMoves, policy).Moves
}

func TestOnlyPairsOfSmallLogsExceedTheLimitOnCopies(t *testing.T) {
	small := planGrowth(func(int) int64 { return smallLog })
	require.Len(t, small, smallPairs)
	require.Equal(t, raftlog.NodeID(2), small[0].To)
	require.Equal(t, raftlog.NodeID(3), small[0].second)

	large := planGrowth(func(int) int64 { return smallLog + 1 })
	require.Len(t, large, metastore.MaxMoves/2, "each makes two copies")

	firstLarge := planGrowth(func(i int) int64 { return 1 << 30 >> i })
	require.Len(t, firstLarge, metastore.MaxMoves/2, "the small ones would queue behind it")
}
