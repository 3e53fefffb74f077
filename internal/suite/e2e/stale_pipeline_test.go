//go:build integration

package e2e

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
)

// acceptWhileIsolated creates a topic, and leaves a record for it in the backlog of a
// member that is cut off and holds none of its replicas.
func acceptWhileIsolated(c *testcluster.Cluster, cfg stele.TopicConfig) (member int, topic stele.Topic) {
	c.StartAll()
	c.Eventually(func() bool { return version(c, 0) == metastore.NewestVersion }, "the version")
	topic, err := c.Node(0).CreateTopic(c.T.Context(), "orders", cfg)
	require.NoError(c.T, err)
	holds := func(a metastore.Assignment) bool { return a.Node == c.Node(member).Status().Node }
	for member == c.MetadataLeader() || slices.ContainsFunc(topic.Partitions[0].Replicas, holds) {
		member++
	}
	c.Eventually(func() bool { return knows(c, member, topic.Incarnation.String()) }, "it knows the topic")
	c.Isolate(member)
	_, err = c.Node(member).AcceptTo(c.T.Context(), "orders", 0, stele.Record{Value: []byte("kept")})
	require.NoError(c.T, err)
	return member, topic
}

func requireBacklog(c *testcluster.Cluster, member int) {
	ctx, cancel := context.WithTimeout(c.T.Context(), 20*time.Second)
	defer cancel()
	require.ErrorIs(c.T, c.Node(member).FlushIngress(ctx), context.DeadlineExceeded, "the record was discarded")
}

// After a power loss, a node has a backlog for a topic that its metadata lacks.
//
// Property: X6, F1
func TestDispatcherRestoredToOlderMetadataDiscardsNothing(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		i, topic := acceptWhileIsolated(c, stele.TopicConfig{Replicas: 1})
		c.Trap(i, simfs.Strict).Await(0)
		c.Isolate(i)
		c.Start(i)
		requireBacklog(c, i)
		require.False(c.T, knows(c, i, topic.Incarnation.String()), "its metadata is old")

		c.Rejoin(i)
		ctx, cancel := context.WithTimeout(c.T.Context(), time.Minute)
		defer cancel()
		require.NoError(c.T, c.Node(i).FlushIngress(ctx))
		require.Equal(c.T, []string{"kept"}, c.ReadAll(ctx, i, stele.TopicPartition{Topic: "orders"}))
	})
}

// Property: X6
func TestDispatcherWithCorruptMetadataDiscardsNothing(t *testing.T) {
	longtest.Skip(t)
	config := func(cfg *stele.Config) { cfg.MetadataCheckInterval = 24 * time.Hour }
	testcluster.Run(t, testcluster.Options{Config: config}, func(c *testcluster.Cluster) {
		i, topic := acceptWhileIsolated(c, stele.TopicConfig{Partitions: 2, Replicas: 1})
		c.Close(i)
		c.Damaged(i)
		markDeleted(c.T, c.Member(i).FS, topic.Incarnation, "orders")
		c.Rejoin(i)
		c.Start(i)
		requireBacklog(c, i)
		require.NotZero(c.T, internalsOf(c.Node(i)).Meta.ConfirmStats().Refused[stele.ConfirmDissent])
	})
}

// A node wins an election with metadata that lacks the last creation, and is cut off
// before it can apply the rest of its log.
//
// Property: X3, X6
func TestReplayingLeaderConfirmsNothing(t *testing.T) {
	longtest.SkipSlow(t)
	for seed, elected := uint64(152), false; !elected; seed++ {
		require.Less(t, seed, uint64(184), "it was never elected")
		testcluster.Run(t, testcluster.Options{Seed: seed}, func(c *testcluster.Cluster) {
			c.StartAll()
			c.Eventually(func() bool { return version(c, 0) == metastore.NewestVersion }, "the version")
			first := created(c, "orders")
			require.NoError(c.T, c.Node(0).DeleteTopic(c.T.Context(), "orders"))
			old := c.MetadataLeader()
			second := crashDuringCreate(c, (old+1)%3, (old+2)%3, old)
			c.Start((old + 1) % 3)
			c.Start(old)
			for c.MetadataLeader() < 0 {
				c.Sleep(100 * time.Microsecond)
			}
			if elected = c.MetadataLeader() == old; !elected {
				return
			}
			c.Isolate(old)
			require.False(c.T, knows(c, old, second), "its metadata is old")

			ctx, cancel := context.WithTimeout(c.T.Context(), 200*time.Millisecond)
			defer cancel()
			_, err := internalsOf(c.Node(old)).Meta.Confirm(ctx, metastore.IncarnationDead(first.Incarnation))
			var refusal *metastore.ConfirmError
			require.ErrorAs(c.T, err, &refusal)
			require.Equal(c.T, stele.ConfirmUnread, refusal.Reason)

			ctx, cancel = context.WithTimeout(c.T.Context(), 200*time.Millisecond)
			defer cancel()
			_, err = c.Node(old).DescribeTopic(ctx, "orders")
			require.ErrorIs(c.T, err, stele.ErrRetry, "it cannot know that the topic is missing")
			require.Equal(c.T, old, c.MetadataLeader())
		})
	}
}
