package topic_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// requireSetAside stops a node and checks that all its partition replicas are permanently
// detached and empty.
func requireSetAside(c *rig.Cluster, id storage.NodeID, replicas int) {
	c.Crash(id, simfs.Strict)
	offline, err := storage.ReadOffline(c.Disks[id], "data")
	require.NoError(c.T, err)
	require.Empty(c.T, offline.TopicDirs)
	require.Len(c.T, offline.Quarantined, 1)
	require.Equal(c.T, storage.ReasonDeleted, offline.Quarantined[0].Reason.Kind)
	for _, r := range offline.Replicas {
		if strings.HasPrefix(r.Dir, "topics/") {
			require.Equal(c.T, storage.ReplicaSetAside, r.Status, r.Dir)
			require.Empty(c.T, r.Tail, r.Dir)
			replicas--
		}
	}
	require.Zero(c.T, replicas)
}

func TestReplicasOfDeletedTopicsAreSetAside(t *testing.T) {
	for _, down := range []bool{false, true} {
		t.Run(fmt.Sprint("down ", down), func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := rig.Start(t, 3, 1)
				keepGarbage(c)
				c.Create("orders", 2)
				p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
				for i := range uint32(20) {
					_, err := p.ProduceTo(t.Context(), "orders", i%2, rig.Record("x"))
					require.NoError(t, err)
				}
				if down {
					c.Crash(3, simfs.Strict)
				}
				require.NoError(t, c.Node(1).Topics.DeleteTopic(t.Context(), "orders"))
				if down {
					c.Start(3)
				}
				n := c.Node(3)
				rig.Settle(t, "quarantined", func() bool { return len(dirsOf(n)) == 0 })
				requireSetAside(c, 3, 2)
				// The missing directory does not count as corruption, and the name is free.
				c.Start(3)
				c.Create("orders", 2)
				rig.Settle(t, "opened", func() bool { return len(c.Node(3).Topics.Status()) == 2 })
				require.Empty(t, c.Node(3).Dump("orders", 0))
			})
		})
	}
}

// keepGarbage keeps the nodes from confirming that data is obsolete, so that what they set aside stays.
func keepGarbage(c *rig.Cluster) {
	c.OnCall(func(_, _ storage.NodeID, method string) error {
		if method == metastore.MethodConfirm {
			return errors.New("the connection broke")
		}
		return nil
	})
}
