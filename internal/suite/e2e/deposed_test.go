//go:build integration

package e2e

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/topictest"
)

// A leader that has lost its quorum does not know of replicas that a successor has
// added. It must not conclude from their absence that they were removed.
func TestDeposedLeaderFinishesNoRemoval(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		ctx, c := t.Context(), topictest.Start(t, 3)
		_, err := c.Node(0).CreateTopic(ctx, "orders", stele.TopicConfig{Partitions: 6, Replicas: 2})
		require.NoError(t, err)
		virtual.Sleep(time.Minute) // the cluster version rises, and preferred leaders lead

		// The metadata's leader has no replica of the partition, and is the destination of its move.
		spare := c.MetadataLeader()
		meta := c.Node(spare).Internals().Parts.Meta
		orders, err := meta.Topic("orders")
		require.NoError(t, err)
		onSpare := func(a metastore.Assignment) bool { return a.Node == storage.NodeID(spare+1) }
		index := slices.IndexFunc(orders.Partitions, func(p metastore.Partition) bool { return !slices.ContainsFunc(p.Replicas, onSpare) })
		p := orders.Partitions[index]
		leader := int(p.Replicas[0].Node) - 1
		follower := p.Replicas[1]

		// The test plays the successor. The leader must not see the addition in progress, or it
		// would try to add the replica itself, and wait for that until its leadership ends.
		c.Partition(leader)
		request := metastore.MoveRequest{
			Incarnation: orders.Incarnation,
			Partition:   p.Index,
			Generation:  p.Generation,
			To:          storage.NodeID(spare + 1),
		}
		addition, err := meta.StartMove(ctx, request)
		require.NoError(t, err)
		require.NoError(t, meta.FinishMove(ctx, addition))

		request.Generation = addition.Generation + 1
		request.To = 0
		request.Remove = follower.Replica
		_, err = meta.StartMove(ctx, request)
		require.NoError(t, err)

		// The leader regains the metadata, but not its partition's quorum.
		c.Kill(int(follower.Node) - 1)
		c.Heal()
		require.NoError(t, c.Node(leader).Internals().Parts.Meta.Barrier(ctx))
		leads := func(s stele.PartitionStatus) bool { return s.Group == p.Group && s.Role.IsLeader() }
		require.True(t, slices.ContainsFunc(c.Node(leader).Status().Partitions, leads), "its election timeout ended too soon for this test")

		virtual.Sleep(5 * time.Second)
		orders, err = meta.Topic("orders")
		require.NoError(t, err)
		require.Contains(t, orders.Partitions[index].Replicas, addition.Target.Add)
	})
}
