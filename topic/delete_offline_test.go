package topic

import (
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

func TestWhichPartitionsHaveNoQuorumWithoutForcedOutNodes(t *testing.T) {
	type nodes = []raftlog.NodeID
	on := func(n raftlog.NodeID) metastore.Assignment {
		return metastore.Assignment{Replica: raftlog.ReplicaID(10 * n), Node: n}
	}
	move := func(from, to raftlog.NodeID) *metastore.Target {
		return &metastore.Target{Add: on(to), Remove: on(from).Replica}
	}

	for name, c := range map[string]struct {
		replicas, forcedOut, survivors nodes
		target                         *metastore.Target
		lost                           bool
	}{
		"none":                           {nodes{1}, nil, nodes{1}, nil, false},
		"the only one":                   {nodes{1}, nodes{1}, nil, nil, true},
		"one of two":                     {nodes{1, 2}, nodes{2}, nodes{1}, nil, true},
		"one of three":                   {nodes{1, 2, 3}, nodes{3}, nodes{1, 2}, nil, false},
		"two of three":                   {nodes{1, 2, 3}, nodes{2, 3}, nodes{1}, nil, true},
		"one of three, which moves":      {nodes{1, 2, 3}, nodes{3}, nodes{1, 2, 4}, move(3, 4), false},
		"the only one, which moves":      {nodes{1}, nodes{1}, nodes{2}, move(1, 2), true},
		"a majority after the move":      {nodes{1, 2, 3}, nodes{2, 4}, nodes{1, 3}, move(3, 4), true},
		"half in the middle of the move": {nodes{1, 2, 3}, nodes{3, 4}, nodes{1, 2}, move(3, 4), true},
		"half after a removal":           {nodes{1, 2, 3}, nodes{2}, nodes{1, 3}, move(3, 0), true},
	} {
		p := metastore.Partition{Target: c.target}
		for _, n := range c.replicas {
			p.Replicas = append(p.Replicas, on(n))
		}

		survivors, lost := survivorsOf(p, func(n raftlog.NodeID) bool { return slices.Contains(c.forcedOut, n) })
		require.Equal(t, c.survivors, survivors, name)
		require.Equal(t, c.lost, lost, name)
	}
}
