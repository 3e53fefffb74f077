package planner

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/upkeep/move"
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// With any mix of members and zones, planning ends with the majorities on fixed members, and the
// outlook says so only then. A member on probation gets nothing but a zone's missing copy.
func TestOptionalMovesTakeNoRisk(t *testing.T) {
	for seed := range uint64(400) {
		r := rand.New(rand.NewPCG(seed, 0))
		members := membersWith(make([]metastore.Liveness, 4+r.IntN(6))...)
		standings := standing.Members{}
		fixed := 0
		for i := range members {
			m := &members[i]
			if seed%2 == 0 {
				m.Zone = fmt.Sprint(r.IntN(3))
			}
			if m.Liveness.Disposable = i == 0 || r.IntN(3) > 0; m.Liveness.Disposable {
				standings[m.Node] = standing.Standing{Probation: r.IntN(2) == 0}
			} else {
				fixed++
			}
		}

		topic := scattered(r, 12, 3, 4)
		onFixed := func(p metastore.Partition) bool {
			return standing.Majority(p.Replicas, func(a metastore.Assignment) bool { return !members[a.Node-1].Liveness.Disposable })
		}
		zonesOf := func(p metastore.Partition) int {
			zones := map[string]bool{}
			for _, a := range p.Replicas {
				zones[members[a.Node-1].Zone] = true
			}
			return len(zones)
		}

		policy := planPolicy{balance: true}
		for round := 0; ; round++ {
			require.Less(t, round, 100, "seed %d: planning does not end", seed)
			p := newPlannerWith(members, standings, []metastore.Topic{topic})
			moves := p.run(metastore.MaxMoves, policy).Moves

			if fixed >= 2 && slices.ContainsFunc(topic.Partitions, func(p metastore.Partition) bool { return !onFixed(p) }) {
				require.NotEmpty(t, p.outlook(policy).Pending, "seed %d", seed)
			}
			if len(moves) == 0 {
				require.Empty(t, p.outlook(policy).Pending, "seed %d", seed)
				break
			}

			for _, m := range moves {
				part := topic.Partitions[m.Partition]
				wasOnFixed := onFixed(part)
				zones := zonesOf(part)
				at := slices.IndexFunc(part.Replicas, func(a metastore.Assignment) bool { return a.Replica == m.Remove })
				part.Replicas[at] = placedOn(0, int(m.To)).Replicas[0]

				require.True(t, onFixed(part) || !wasOnFixed, "seed %d", seed)
				if standings[m.To].Probation {
					require.Equal(t, [2]int{2, 3}, [2]int{zones, zonesOf(part)}, "seed %d", seed)
				}
			}
		}
	}
}

// One partition of 100 bytes is on nodes 1 to 3, and the recent node 4 is the only spare.
func TestCopiesNeedRoom(t *testing.T) {
	stops := standing.Standing{Stopping: true}
	recent := standing.Standing{Probation: true, Recent: true}
	const unmeasured = -1

	for name, c := range map[string]struct {
		first, second standing.Standing
		source, spare int64 // capacities of nodes 1 and 4
		moves, noRoom int
	}{
		"a hand-over fits":                 {first: stops, source: 1000, spare: 112, moves: 1},
		"it would fill the disk":           {first: stops, source: 1000, spare: 108, noRoom: 1},
		"the disk is not measured yet":     {first: stops, source: 1000, spare: unmeasured},
		"a majority takes any space":       {first: stops, second: stops, source: 1000, spare: 100, moves: 1},
		"but not the reserve":              {first: stops, second: stops, source: 1000, spare: 99, noRoom: 1},
		"relief gives newcomers one copy":  {source: 115, spare: 1000, moves: 1},
		"but no majority":                  {second: recent, source: 115, spare: 1000},
		"unless the disk is about to fill": {second: recent, source: 101, spare: 1000, moves: 1},
	} {
		topic := topicOf(3, placedOn(0, 1, 2, 3))
		logs := map[raftlog.GroupID]int64{topic.Partitions[0].Group: 100}
		policy := planPolicy{balance: true, disks: map[raftlog.NodeID]*move.Disk{1: {Capacity: c.source, Logs: logs}}}
		if c.spare != unmeasured {
			policy.disks[4] = &move.Disk{Capacity: c.spare}
		}

		members := membersWith(slices.Repeat([]metastore.Liveness{{Disposable: true}}, 4)...)
		p := newPlannerWith(members, standing.Members{1: c.first, 2: c.second, 4: recent}, []metastore.Topic{topic})
		require.Len(t, p.run(metastore.MaxMoves, policy).Moves, c.moves, name)
		require.Len(t, p.outlook(policy).NoRoom, c.noRoom, name)
	}
}
