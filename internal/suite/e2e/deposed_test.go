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
		leader := c.MetadataLeader()
		meta := c.Node(leader).Internals().Parts.Meta
		orders, err := meta.Topic("orders")
		require.NoError(t, err)
		index := slices.IndexFunc(orders.Partitions, func(p metastore.Partition) bool { return c.Leader("orders", p.Index) == leader })
		p := orders.Partitions[index]
		follower := p.Replicas[1]
		spare := storage.NodeID(1+2+3) - p.Replicas[0].Node - follower.Node

		// The test plays the successor, before the leader's election timeout ends.
		c.Kill(int(follower.Node) - 1)
		request := metastore.MoveRequest{Incarnation: orders.Incarnation, Partition: p.Index, Generation: p.Generation, To: spare}
		addition, err := meta.StartMove(ctx, request)
		require.NoError(t, err)
		require.NoError(t, meta.FinishMove(ctx, addition))
		request.Generation, request.To, request.Remove = addition.Generation+1, 0, follower.Replica
		_, err = meta.StartMove(ctx, request)
		require.NoError(t, err)

		virtual.Sleep(5 * time.Second)
		orders, err = meta.Topic("orders")
		require.NoError(t, err)
		require.Contains(t, orders.Partitions[index].Replicas, addition.Target.Add)
	})
}
