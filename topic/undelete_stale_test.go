package topic_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// A node misses a topic's deletion and recreation. DeleteTopic on that node deletes the current
// incarnation.
//
// Property: I11, I4
func TestDeleteUsesCurrentIncarnation(t *testing.T) {
	for _, grace := range []time.Duration{0, time.Minute} {
		virtual.Test(t, func(t *testing.T) {
			c, _ := newUndeletes(t, 3, 1)
			old := c.Create("orders", 1)
			lead, _ := c.Node(1).Meta.Leader()
			var n, late *rig.Node
			for _, other := range c.Running() {
				switch {
				case other.ID != lead && other != c.Leader("orders", 0):
					late = other
				default:
					n = other
				}
			}
			c.Isolate(late.ID, true)
			require.NoError(t, n.Topics.DeleteTopic(t.Context(), "orders"))
			top := createAt(c, n, "orders")
			c.Isolate(late.ID, false)
			known, err := late.Meta.Topic("orders")
			require.NoError(t, err)
			require.Equal(t, old.Incarnation, known.Incarnation, "it does not know")
			require.NoError(t, late.Topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(grace)))
			now, err := late.Topics.DescribeTopic(t.Context(), "orders")
			if grace == 0 {
				require.ErrorIs(t, err, metastore.ErrTopicNotFound)
				createAt(c, late, "orders")
				return
			}
			require.NoError(t, err)
			require.Equal(t, top.Incarnation, now.Incarnation)
			require.Equal(t, metastore.TopicRetired, now.State)
		})
	}
}

// createAt creates a topic of one partition from a node.
func createAt(c *rig.Cluster, n *rig.Node, name string) metastore.Topic {
	c.T.Helper()
	top, err := n.Topics.CreateTopic(c.T.Context(), name, metastore.TopicConfig{Partitions: 1})
	require.NoError(c.T, err)
	return top
}

// A delayed undelete has no effect once the topic has been deleted again. Two concurrent
// deletions both succeed.
//
// Property: I11, P9
func TestALateUndeleteOfARetiredTopic(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := newUndeletes(t, 3, 1)
		top := c.Create("orders", 1)
		n := c.Node(1)
		require.NoError(t, n.Topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(time.Minute)))
		first := describeOn(n, t, "orders").Deletion
		require.NoError(t, c.Node(2).Topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(time.Second)))
		require.ErrorIs(t, n.Meta.RestoreTopic(t.Context(), top.Incarnation, first.Number), metastore.ErrStale)
		now := describeOn(c.Node(2), t, "orders")
		require.Equal(t, metastore.TopicRetired, now.State)
		require.Equal(t, metastore.Deletion{Number: first.Number + 1, First: first.Number, At: first.At, Until: first.Until}, now.Deletion)
		_, err := n.Topics.UndeleteTopic(t.Context(), "orders")
		require.NoError(t, err)
		_, err = rig.NewProducer(t, n, topic.ProducerConfig{}).Produce(t.Context(), "orders", rig.Record("new"))
		require.NoError(t, err)

		ended := make(chan error, 9)
		for i := range cap(ended) {
			go func() {
				rig.Pass(time.Duration(i) * time.Millisecond)
				ended <- c.Running()[i%3].Topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(time.Minute))
			}()
		}
		for range cap(ended) {
			require.NoError(t, <-ended)
		}
		require.Equal(t, metastore.TopicRetired, describeOn(n, t, "orders").State)
		require.Greater(t, describeOn(n, t, "orders").Deletion.Number, now.Deletion.Number+1, "one overtook another one")
	})
}

// A deletion finishes although partitions close slowly and DeleteTopic is repeated constantly.
// Earlier undeletes are superseded, and a new one succeeds.
//
// Property: P9, I11
func TestATopicIsDeletedHoweverOftenItIsAskedFor(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c, _ := newUndeletes(t, 3, 1)
		var top metastore.Topic
		for i, alone := 0, true; alone; i++ { // no node may close all partitions by itself
			require.Less(t, i, 20)
			top = c.Create(fmt.Sprint("orders-", i), 3)
			alone = c.Leader(top.Name, 0) == c.Leader(top.Name, 1) && c.Leader(top.Name, 0) == c.Leader(top.Name, 2)
		}
		n := c.Node(1)
		c.OnCall(func(from, _ raftlog.NodeID, method string) error {
			switch {
			case method == "topic.close" && from == n.ID:
				return raftlog.Retry(errors.New("it takes longer than the caller waits"))
			case method == "topic.close":
				rig.Pass(3 * time.Second)
			}
			return nil
		})
		began := time.Now()
		for err := error(raftlog.ErrOutcomeUnknown); err != nil; {
			require.Less(t, time.Since(began), 30*time.Second)
			require.ErrorIs(t, err, raftlog.ErrOutcomeUnknown)
			ctx, cancel := context.WithTimeout(t.Context(), 700*time.Millisecond)
			err = n.Topics.DeleteTopic(ctx, top.Name, topic.WithGrace(time.Hour))
			cancel()
		}
		now := describeOn(n, t, top.Name)
		require.Equal(t, metastore.TopicRetired, now.State)
		require.Greater(t, now.Deletion.Number, now.Deletion.First+3)
		for late := now.Deletion.First; late < now.Deletion.Number; late++ {
			require.ErrorIs(t, n.Meta.RestoreTopic(t.Context(), top.Incarnation, late), metastore.ErrStale)
		}
		_, err := n.Topics.UndeleteTopic(t.Context(), top.Name)
		require.NoError(t, err)
		for part := range uint32(3) {
			_, err = rig.NewProducer(t, n, topic.ProducerConfig{}).ProduceTo(t.Context(), top.Name, part, rig.Record("new"))
			require.NoError(t, err)
		}
	})
}

// A soft-deleted topic has a sealed partition that the metadata does not know of. UndeleteTopic
// fails at once and DeleteTopic works. An undelete that races with the deletion does not report
// a permanent seal.
//
// Property: P9
func TestSealedTopicCannotBeUndeleted(t *testing.T) {
	for _, deleting := range []bool{false, true} {
		virtual.Test(t, func(t *testing.T) {
			c, _ := newUndeletes(t, 3, 1)
			top := c.Create("orders", 2)
			lead := c.Leader("orders", 1)
			n := c.Node(lead.ID%3 + 1)
			require.NoError(t, n.Topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(time.Hour)))
			seal := func() {
				response, err := lead.Topics.HandleCall(t.Context(), 99, "topic.seal", topic.EncodeSeal(top.Incarnation, 1))
				require.NoError(t, err)
				require.NoError(t, topic.DecodeResponse(response))
			}
			if deleting {
				c.OnCall(func(from, to raftlog.NodeID, method string) error {
					if from == n.ID && to == lead.ID && method == "topic.close" {
						require.NoError(t, lead.Meta.SetTopicDeleting(t.Context(), top.Incarnation))
						seal()
					}
					return nil
				})
			} else {
				seal()
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			_, err := n.Topics.UndeleteTopic(ctx, "orders")
			require.NoError(t, ctx.Err())
			if deleting {
				require.Equal(t, raftlog.OutcomeUnknown, raftlog.OutcomeOf(err), "%v", err)
				require.ErrorContains(t, err, "concurrently undeleted or deleted")
				return
			}
			require.Equal(t, raftlog.OutcomeRefused, raftlog.OutcomeOf(err), "%v", err)
			require.ErrorContains(t, err, "delete the topic")
			require.Equal(t, metastore.TopicRestoring, describeOn(n, t, "orders").State)
			require.NoError(t, n.Topics.DeleteTopic(t.Context(), "orders"))
			createAt(c, n, "orders")
		})
	}
}

// An invalid grace period is refused before the cluster's time is needed.
//
// Property: P9
func TestInvalidGraceIsRefusedBeforeClockCheck(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		clocks := map[raftlog.NodeID]*atomic.Int64{1: {}, 2: {}, 3: {}}
		c := rig.StartForMoves(t, 3, 1, func(cfg *topic.Config) { cfg.Clock = setClock{clock.System(), clocks[cfg.Node]} })
		c.Create("orders", 1)
		n := c.Node(1)
		clocks[1].Store(int64(2 * time.Hour))
		var invalid *metastore.InvalidError
		require.ErrorAs(t, n.Topics.DeleteTopic(t.Context(), "orders", topic.WithGrace(time.Millisecond)), &invalid)
		require.Equal(t, "DeleteGrace", invalid.Field)
		require.Equal(t, metastore.TopicActive, describeOn(n, t, "orders").State)
	})
}
