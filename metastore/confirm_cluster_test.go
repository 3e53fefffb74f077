package metastore_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// leaderOtherThan waits until a node other than the given one leads, and returns it.
func (c *cluster) leaderOtherThan(other raftlog.NodeID) *node {
	for {
		for id := range c.disks {
			if n := c.node(id); n != nil && id != other && n.meta.GroupStatus().Role == raftlog.RoleLeaderActive {
				return n
			}
		}
		advance(10 * time.Millisecond)
	}
}

// A partitioned leader still considers itself the leader for a while, but confirms nothing,
// even a true claim that was just confirmed. After reconnecting, it confirms as a follower.
//
// Property: X2, X3
func TestALeaderThatIsCutOffConfirmsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 3, 31)
		for id := range c.disks {
			c.start(id)
		}
		old := c.leaderOtherThan(0)
		require.NoError(t, old.meta.SetVersion(t.Context(), 3))
		topic, err := old.meta.CreateTopic(t.Context(), metastore.TopicSpec{Name: "orders"})
		require.NoError(t, err)
		require.NoError(t, old.meta.SetTopicDeleting(t.Context(), topic.Incarnation))
		require.NoError(t, old.meta.SetTopicDeleted(t.Context(), topic.Incarnation))
		dead := metastore.IncarnationDead(topic.Incarnation)
		for id := range c.disks {
			_, err := c.node(id).meta.Confirm(t.Context(), dead)
			require.NoError(t, err)
		}
		c.isolate(old.id, true)
		require.True(t, old.meta.GroupStatus().Role.IsLeader())
		_, err = old.meta.Confirm(t.Context(), dead)
		var refused *metastore.ConfirmError
		require.ErrorAs(t, err, &refused)
		require.Equal(t, metastore.ConfirmUnread, refused.Reason)

		// Meanwhile the topic is recreated with a new incarnation.
		next := c.leaderOtherThan(old.id)
		again, err := next.meta.CreateTopic(t.Context(), metastore.TopicSpec{Name: "orders"})
		require.NoError(t, err)
		require.NoError(t, next.meta.SetTopicDeleting(t.Context(), again.Incarnation))
		_, err = next.meta.Confirm(t.Context(), dead)
		require.NoError(t, err)
		_, err = old.meta.Confirm(t.Context(), dead)
		require.ErrorAs(t, err, &refused)
		require.Equal(t, metastore.ConfirmUnread, refused.Reason)
		c.isolate(old.id, false)
		_, err = old.meta.Confirm(t.Context(), dead)
		require.NoError(t, err)
		_, err = old.meta.Confirm(t.Context(), metastore.IncarnationDead(again.Incarnation))
		require.ErrorAs(t, err, &refused)
		require.Equal(t, metastore.ConfirmNotSo, refused.Reason)

		// A restarted node that is still replaying does not rely on its own state.
		c.crash(old.id, simfs.Strict)
		n := c.start(old.id)
		_, err = n.meta.Confirm(t.Context(), dead)
		require.NoError(t, err, "behind a barrier, so it has replayed")
	})
}
