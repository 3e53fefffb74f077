package move

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A partition on nodes 1 to 3 gets a replica on node 4, which is down.
func TestWhichMovesAwaitTheirDestination(t *testing.T) {
	dead := standing.Copy{Member: metastore.Liveness{Dead: true}, Down: true}
	forced := standing.Copy{Member: metastore.Liveness{Dead: true, Departure: metastore.Drains}, Down: true}
	drains := standing.Copy{Member: metastore.Liveness{Departure: metastore.Drains}}

	count := func(n uint32) *metastore.Topic { return &metastore.Topic{Config: metastore.TopicConfig{Replicas: n}} }
	follows := count(3)
	follows.MinReplicas = 1

	for _, c := range []struct {
		name   string
		topic  *metastore.Topic
		remove storage.ReplicaID
		copies memberCopies
		awaits bool
	}{
		{"a rebuild", count(3), 1, memberCopies{1: dead}, true},
		{"a rebuild with a spare node", count(3), 1, memberCopies{1: dead, 5: {}}, false},
		{"a rebuild whose spare node is dead", count(3), 1, memberCopies{1: dead, 5: dead}, true},
		{"a rebuild after the count was lowered", count(2), 1, memberCopies{1: dead}, false},
		{"a rebuild of a replaced node", follows, 1, memberCopies{1: forced}, true},
		{"a rebuild that delays a decommission", follows, 1, memberCopies{1: dead, 2: drains}, false},
		{"a decommission that needs the copy", count(3), 1, memberCopies{1: drains}, true},
		{"a decommission that can do without", follows, 1, memberCopies{1: drains}, false},
		{"a missing replica", count(4), 0, memberCopies{}, true},
		{"a replica that is not missing anymore", count(3), 0, memberCopies{}, false},
		{"balancing", count(3), 1, memberCopies{}, false},
	} {
		p := metastore.Partition{
			Replicas: []metastore.Assignment{{Replica: 1, Node: 1}, {Replica: 2, Node: 2}, {Replica: 3, Node: 3}},
			Target:   &metastore.Target{Add: metastore.Assignment{Replica: 4, Node: 4}, Remove: c.remove},
		}
		c.copies[4] = dead
		require.Equal(t, c.awaits, awaitsDestination(c.topic, p, c.copies), c.name)
	}
}
