package topic_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// A node that is receiving a replica reaches the leader before that replica has heard from it.
func TestANewReplicaDoesNotHideTheLeader(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.StartForMoves(t, 4, 1, nil)
		top := c.Create("orders", 1)
		on, to := c.On("orders", 0), c.Node(c.Off("orders", 0))
		leader := on[1] // not the first guess
		if metadata, _ := to.Meta.Leader(); metadata == leader {
			leader = on[2]
		}
		c.MakeLeader(top, leader)
		c.Mute(leader, to.ID)
		require.NoError(t, to.Topics.MoveReplica(t.Context(), rig.At("orders", 0), on[0], to.ID))
		rig.Settle(t, "the new replica is open", func() bool {
			g := to.Group(top.Incarnation, 0)
			return g != nil && g.Status().Role == raftlog.RoleObserver
		})

		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		_, err := rig.NewProducer(t, to, topic.ProducerConfig{}).ProduceTo(ctx, "orders", 0, rig.Record("a"))
		require.NoError(t, err)
		r, err := to.Topics.NewReader(ctx, rig.At("orders", 0), topic.FromOffset(0))
		require.NoError(t, err)
		defer r.Close()
		view, err := r.Fetch(ctx, 1<<10)
		require.NoError(t, err)
		require.True(t, view.Next())
		require.Zero(t, to.Group(top.Incarnation, 0).Status().Leader)
	})
}
