package move

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A partition on nodes 1 to 3 moves the replica of node 1 to node 4.
func TestMovesThatMakeWay(t *testing.T) {
	type members = map[storage.NodeID]metastore.Liveness
	silent := metastore.Liveness{Impairment: metastore.Unreachable}
	full := metastore.Liveness{Impairment: metastore.DiskFull}
	drains := metastore.Liveness{Departure: metastore.Drains}
	stops := metastore.Liveness{Departure: metastore.Drains, Disposable: true}
	gone := metastore.Liveness{Dead: true, Disposable: true}

	for name, c := range map[string]struct {
		members            members
		obstructed, yields bool
	}{
		"all are well":                    {nil, false, false},
		"no majority":                     {members{2: silent, 3: silent}, true, false},
		"a draining destination":          {members{4: drains}, true, false},
		"a destination that may return":   {members{1: drains, 4: silent}, true, false},
		"a destination that will not":     {members{4: gone}, true, true},
		"a hand-over":                     {members{1: stops, 2: stops}, false, false},
		"a hand-over to a silent node":    {members{1: stops, 4: silent}, true, true},
		"a hand-over to a full node":      {members{1: stops, 4: full}, false, true},
		"a rebuild on a silent node":      {members{1: gone, 4: silent}, true, true},
		"a rebuild before a hand-over":    {members{1: gone, 2: stops}, false, false},
		"balancing before a hand-over":    {members{2: stops}, false, true},
		"balancing before a decommission": {members{2: drains}, false, false},
	} {
		p := metastore.Partition{
			Replicas: []metastore.Assignment{{Replica: 1, Node: 1}, {Replica: 2, Node: 2}, {Replica: 3, Node: 3}},
			Target:   &metastore.Target{Add: metastore.Assignment{Replica: 4, Node: 4}, Remove: 1, Stuck: true},
		}
		of := func(n storage.NodeID) metastore.Liveness { return c.members[n] }
		require.Equal(t, c.obstructed, obstructed(p, of), name)

		copies := memberCopies{}
		for node, l := range c.members {
			copies[node] = standing.Copy{Member: l, Down: l.Down()}
		}
		require.Equal(t, c.yields, yields(p, copies), name)
	}
}

// The same move, with members that were told to stop but cannot leave.
func TestMovesMakeWayForAnnouncedStops(t *testing.T) {
	p := metastore.Partition{
		Replicas: []metastore.Assignment{{Replica: 1, Node: 1}, {Replica: 2, Node: 2}, {Replica: 3, Node: 3}},
		Target:   &metastore.Target{Add: metastore.Assignment{Replica: 4, Node: 4}, Remove: 1},
	}
	stops := standing.Copy{Member: metastore.Liveness{Disposable: true}, Stopping: true}
	drains := standing.Copy{Member: metastore.Liveness{Departure: metastore.Drains, Disposable: true, Automatic: true}}

	require.False(t, yields(p, memberCopies{1: stops}), "a hand-over")
	require.True(t, yields(p, memberCopies{2: stops}), "balancing before a hand-over")
	require.True(t, yields(p, memberCopies{4: stops}), "balancing onto a stopping node")
	require.False(t, yields(p, memberCopies{1: drains, 4: stops}), "the only way for a node to leave")
	require.True(t, yields(p, memberCopies{1: drains, 4: stops, 5: {}}), "a node that stays has come")
}
