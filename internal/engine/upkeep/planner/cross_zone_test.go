package planner

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/upkeep/move"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

func TestReliefCrossesZonesOnlyAsALastResort(t *testing.T) {
	type nodes = []raftlog.NodeID
	for name, tc := range map[string]struct {
		zones        string // of the nodes from 1 on, of which the first three have the partition
		full, behind nodes
		unmeasured   raftlog.NodeID
		movesTo      nodes
		listed       bool
	}{
		"behind on a full disk":     {zones: "abca", full: nodes{3}, behind: nodes{3}, movesTo: nodes{4}, listed: true},
		"full but caught up":        {zones: "abca", full: nodes{3}},
		"behind but not full":       {zones: "abca", behind: nodes{3}},
		"a target in its zone":      {zones: "abcac", full: nodes{3}, behind: nodes{3}, movesTo: nodes{5}},
		"a target yet to report":    {zones: "abcac", full: nodes{3}, behind: nodes{3}, unmeasured: 5},
		"a full target in its zone": {zones: "abcac", full: nodes{3, 5}, behind: nodes{3}, movesTo: nodes{4}, listed: true},
		"another replica needs it":  {zones: "abcc", full: nodes{2, 3}, behind: nodes{2, 3}, movesTo: nodes{4}},
		"one per partition":         {zones: "abcaa", full: nodes{2, 3}, behind: nodes{2, 3}, movesTo: nodes{4}, listed: true},
	} {
		t.Run(name, func(t *testing.T) {
			topic := topicOf(3, placedOn(0, 1, 2, 3))
			group := topic.Partitions[0].Group
			members := membersWith(make([]metastore.Liveness, len(tc.zones))...)
			policy := planPolicy{balance: true, disks: map[raftlog.NodeID]*move.Disk{}, behind: map[replicaOn]bool{}}
			for i := range members {
				members[i].Zone = tc.zones[i : i+1]
				policy.disks[members[i].Node] = &move.Disk{Capacity: 1000, Logs: map[raftlog.GroupID]int64{group: 100}}
			}
			delete(policy.disks, tc.unmeasured)
			for _, node := range tc.behind {
				policy.behind[replicaOn{group, node}] = true
			}

			// plan gives the small disks a capacity, and carries out the moves.
			plan := func(capacity int64, impairment metastore.Impairment) (to nodes, listed bool) {
				for _, node := range tc.full {
					members[node-1].Liveness.Impairment = impairment
					policy.disks[node].Capacity = capacity
				}
				for _, m := range settle(t, members, topic, policy) {
					to = append(to, m.To)
				}

				p := newPlanner(members, []metastore.Topic{topic})
				p.run(metastore.MaxMoves, policy)
				return to, p.checkZones(policy) != nil
			}

			to, listed := plan(90, metastore.DiskFull)
			require.Equal(t, tc.movesTo, to)
			require.Equal(t, tc.listed, listed)

			to, listed = plan(105, 0)
			require.Empty(t, to, "it would fill the disk again")
			require.Equal(t, tc.listed, listed)

			to, listed = plan(200, 0)
			require.Equal(t, tc.listed, len(to) == 1, "it moves back")
			require.False(t, listed)
		})
	}
}

func TestReliefWaitsBrieflyForTheZoneOfANewNode(t *testing.T) {
	topic := topicOf(3, placedOn(0, 1, 2, 3))
	logs := map[raftlog.GroupID]int64{topic.Partitions[0].Group: 100}
	members := membersWith(make([]metastore.Liveness, 4)...)
	policy := planPolicy{balance: true, disks: map[raftlog.NodeID]*move.Disk{4: {Capacity: 1000}}}

	var memo planMemo
	joined := time.Unix(1, 0)
	require.Empty(t, memo.zonesDue(members, joined), "a cluster without zones never waits")

	for i, zone := range []string{"a", "b", "c"} {
		members[i].Zone = zone
		policy.disks[members[i].Node] = &move.Disk{Capacity: 100, Logs: logs}
	}
	policy.zoneDue = memo.zonesDue(members, joined)
	require.Empty(t, settle(t, members, topic, policy))

	policy.zoneDue = memo.zonesDue(members, joined.Add(zoneWait))
	require.Len(t, settle(t, members, topic, policy), 1)
}

func TestAFollowerOfABusyPartitionHasNotFallenBehind(t *testing.T) {
	type matches = map[storage.NodeID]storage.Index
	earlier := leaderReports{7: {Last: 10, Behind: matches{1: 8, 2: 8}}}
	later := leaderReports{7: {Last: 20, Behind: matches{1: 9, 2: 18, 3: 0}}}
	require.Equal(t, map[replicaOn]bool{{7, 1}: true}, fallenBehind(earlier, later))
	require.Empty(t, fallenBehind(nil, later))
}

func TestAReplicaIsStrandedOnlyIfNoNodeCanTakeIt(t *testing.T) {
	for name, tc := range map[string]struct {
		impairment metastore.Impairment // of node 3
		spare      *move.Disk           // of node 4; nil if it has not reported
		stranded   bool
	}{
		"no room":       {metastore.DiskFull, &move.Disk{Capacity: 100}, true},
		"room":          {metastore.DiskFull, &move.Disk{Capacity: 1000}, false},
		"yet to report": {metastore.DiskFull, nil, false},
		"no full disk":  {0, &move.Disk{Capacity: 100}, false},
	} {
		topic := topicOf(3, placedOn(0, 1, 2, 3))
		members := membersWith(metastore.Liveness{Disposable: true}, metastore.Liveness{}, metastore.Liveness{Impairment: tc.impairment}, metastore.Liveness{})
		holder := &move.Disk{Capacity: 1000, Logs: map[raftlog.GroupID]int64{topic.Partitions[0].Group: 100}}
		policy := planPolicy{balance: true, disks: map[raftlog.NodeID]*move.Disk{1: holder, 2: holder, 3: holder}}
		if tc.spare != nil {
			policy.disks[4] = tc.spare
		}

		p := newPlanner(members, []metastore.Topic{topic})
		p.noteDisks(policy.disks)
		require.Equal(t, tc.stranded, len(p.outlook(policy).Stranded) == 1, name)
	}
}
