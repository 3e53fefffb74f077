package topic_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

// Package planner tests the rules. This test pins the released fields and values of a plan.
func TestPlannedKeepsItsReleasedTypes(t *testing.T) {
	members := []metastore.Member{{Node: 1, Liveness: metastore.Liveness{Departure: metastore.Drains}}, {Node: 2}}
	topics := []metastore.Topic{{
		Name:       "t",
		State:      metastore.TopicActive,
		Partitions: []metastore.Partition{{Replicas: []metastore.Assignment{{Node: 1, Replica: 7}}}},
	}}

	move := topic.PlannedMove{
		MoveRequest: metastore.MoveRequest{To: 2, Remove: 7},
		Topic:       "t",
		From:        1,
		Reason:      topic.ForDrain,
	}
	require.Equal(t, topic.Plan{Moves: []topic.PlannedMove{move}}, topic.Planned(members, topics, 1))

	blocked := topic.BlockedReplica{TopicPartition: topic.TopicPartition{Topic: "t"}, Node: 1}
	require.Equal(t, topic.Plan{Blocked: []topic.BlockedReplica{blocked}}, topic.Planned(members[:1], topics, 1))

	require.Equal(t, []topic.PlanReason{1, 2, 3, 4}, []topic.PlanReason{topic.ForDrain, topic.ForBalance, topic.ForRepair, topic.ForShrink})
}
