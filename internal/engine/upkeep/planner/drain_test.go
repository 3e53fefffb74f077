package planner

import (
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// membersWith returns members with IDs from 1.
func membersWith(states ...metastore.Liveness) (members []metastore.Member) {
	for i, l := range states {
		members = append(members, metastore.Member{Node: raftlog.NodeID(i + 1), Liveness: l})
	}
	return members
}

// topicOf returns an active topic with the given replica count.
func topicOf(replicas int, partitions ...metastore.Partition) metastore.Topic {
	return metastore.Topic{
		State:      metastore.TopicActive,
		Config:     metastore.TopicConfig{Replicas: uint32(replicas)},
		Partitions: partitions,
	}
}

// scattered returns a topic whose replicas are on random nodes from 1 to nodes.
func scattered(r *rand.Rand, partitions, replicas, nodes int) metastore.Topic {
	t := topicOf(replicas)
	for i := range partitions {
		on := r.Perm(nodes)[:replicas]
		for k := range on {
			on[k]++
		}
		t.Partitions = append(t.Partitions, placedOn(i, on...))
	}
	return t
}

// settle carries out plans until there is none, and returns their moves, which must all replace a replica.
func settle(t *testing.T, members []metastore.Member, topic metastore.Topic, policy planPolicy) (all []PlannedMove) {
	t.Helper()
	for {
		moves := newPlanner(members, []metastore.Topic{topic}).run(metastore.MaxMoves, policy).Moves
		if len(moves) == 0 {
			return all
		}
		all = append(all, moves...)
		require.Less(t, len(all), 1000, "planning does not end: %+v", members)

		for _, m := range moves {
			require.NotZero(t, m.To, "a copy goes without a successor: %+v", members)
			replicas := topic.Partitions[m.Partition].Replicas
			at := slices.IndexFunc(replicas, func(a metastore.Assignment) bool { return a.Replica == m.Remove })
			replicas[at] = placedOn(0, int(m.To)).Replicas[0]
		}
	}
}

// Departures that are automatic, or that leave too few voters, cost no copy, whichever members are dead.
func TestPlansKeepTheCopiesOfMembersThatMayStay(t *testing.T) {
	for seed := range uint64(500) {
		r := rand.New(rand.NewPCG(seed, 0))
		states := make([]metastore.Liveness, 3+r.IntN(5))
		automatic := seed%2 == 0
		staying := r.IntN(3)
		if automatic {
			staying = r.IntN(len(states))
		}
		for i := range states {
			states[i].Dead = r.IntN(4) == 0
			if i >= staying {
				states[i].Departure = metastore.Drains
				states[i].Automatic = automatic
			}
		}

		topic := scattered(r, 8, 3, len(states))
		topic.MinReplicas = 1
		topic.Config.Replicas = uint32(max(1, min(3, staying))) // as the metadata sets it
		settle(t, membersWith(states...), topic, planPolicy{balance: true})
	}
}

func TestPlansShrinkForTheMemberThatCanLeave(t *testing.T) {
	waits := metastore.Liveness{Departure: metastore.Drains}
	for _, leaves := range []metastore.Liveness{{Departure: metastore.DrainsForced}, {Departure: metastore.Drains, Observer: true}} {
		topic := topicOf(1, placedOn(0, 1, 2, 3), placedOn(1, 2, 3))
		topic.MinReplicas = 1

		moves := Planned(membersWith(leaves, waits, waits), []metastore.Topic{topic}, 8).Moves
		require.Len(t, moves, 1)
		require.Equal(t, metastore.MoveRequest{Remove: 1}, moves[0].MoveRequest)
	}
}

func TestPlansKeepCopiesWhileAnotherTopicBlocksTheDrain(t *testing.T) {
	var stays metastore.Liveness
	drains := metastore.Liveness{Departure: metastore.Drains}
	members := membersWith(stays, stays, drains, metastore.Liveness{Impairment: metastore.DiskFailing})
	fixed := topicOf(3, placedOn(0, 1, 2, 3))
	follows := topicOf(3, placedOn(0, 1, 2, 3))
	follows.MinReplicas = 1

	require.Empty(t, Planned(members, []metastore.Topic{fixed, follows}, 8).Moves)
	require.Len(t, Planned(members, []metastore.Topic{follows}, 8).Moves, 1, "the member can leave")

	members[3].Liveness.Impairment = metastore.DiskFull
	require.Empty(t, Planned(members, []metastore.Topic{follows}, 8).Moves, "a lack of room costs no copy")
}

func TestPlansBeginWithEndangeredPartitions(t *testing.T) {
	var stays metastore.Liveness
	drains := metastore.Liveness{Departure: metastore.Drains}
	members := membersWith(drains, drains, drains, metastore.Liveness{Dead: true}, stays, stays, stays, stays)
	topic := topicOf(3, placedOn(0, 1, 5, 6), placedOn(1, 5, 6), placedOn(2, 1, 4, 5), placedOn(3, 3, 2, 1), placedOn(4, 5, 6, 7))

	var order [][2]int
	for _, m := range newPlanner(members, []metastore.Topic{topic}).run(8, planPolicy{balance: true, lost: []raftlog.NodeID{4}}).Moves {
		order = append(order, [2]int{int(m.Partition), int(m.From)})
	}
	require.Equal(t, [][2]int{{3, 1}, {2, 4}, {1, 0}, {0, 1}}, order, "partition and source; balancing waits")
}

func TestPlansKeepSlotsForDisposableMembers(t *testing.T) {
	disposable := metastore.Liveness{Disposable: true}
	members := membersWith(disposable, disposable, disposable, disposable)
	topics := []metastore.Topic{scattered(rand.New(rand.NewPCG(0, 0)), 24, 3, 3)}
	require.Len(t, Planned(members, topics, 8).Moves, 4)

	members[0].Liveness.Dead = true
	require.Empty(t, Planned(members, topics, 8).Moves, "the partitions stay free for the rebuild")

	members[0].Liveness.Departure = metastore.Drains
	require.Len(t, Planned(members, topics, 8).Moves, 8)
}
