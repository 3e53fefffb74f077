//go:build integration

package e2e

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic/record"
)

// Codes of answers, as package topic has them.
const (
	done   byte = 0
	passed byte = 12
)

// setPartitionClosed closes or reopens a partition through its current leader.
func setPartitionClosed(c *testcluster.Cluster, t stele.Topic, partition uint32, kind record.Kind, number uint64) (code byte) {
	c.T.Helper()
	c.Eventually(func() bool {
		for i := range c.Size() {
			if c.Node(i) == nil {
				continue
			}
			got, err := internalsOf(c.Node(i)).Tell(c.T.Context(), t, partition, kind, number)
			require.NoError(c.T, err)
			if got == done || got == passed {
				code = got
				return true
			}
		}
		return false
	}, "a leader answers")
	return code
}

// A forced recovery rolls the metadata back behind the partitions' soft-deletion state. A closed
// partition of an active topic reopens at the next write or UndeleteTopic. Soft-deleted and
// undeleting topics whose partitions are ahead also continue, and deleted ones stay closed.
//
// Property: I11, P9, R33
func TestTheMetadataLoseWhatPartitionsHeardOfADeletion(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 3, Seed: 1}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		c.Eventually(func() bool { return version(c, 0) == metastore.NewestVersion }, "the version is raised")
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
		defer cancel()
		made := map[string]stele.Topic{}
		for _, name := range []string{"written", "asked", "back", "gone", "open"} {
			mustCreate(c, 0, name, 2)
			top, err := c.Node(0).DescribeTopic(ctx, name)
			require.NoError(t, err)
			made[name] = top
			produceTo(c, 0, name, 1, 1)
		}
		const grace = time.Hour
		for _, name := range []string{"asked", "back", "gone", "open"} {
			require.NoError(t, c.Node(0).DeleteTopic(ctx, name, stele.WithGrace(grace)))
		}
		_, err := c.Node(0).UndeleteTopic(ctx, "asked")
		require.NoError(t, err)
		// What the metadata know no more.
		require.Equal(t, done, setPartitionClosed(c, made["written"], 1, record.KindRetire, 1))
		require.Equal(t, done, setPartitionClosed(c, made["asked"], 1, record.KindRetire, 2))
		for _, name := range []string{"back", "gone"} {
			require.Equal(t, done, setPartitionClosed(c, made[name], 1, record.KindRetire, 3))
		}
		require.Equal(t, done, setPartitionClosed(c, made["open"], 1, record.KindRestore, 1))
		c.Sleep(2 * time.Second) // all replicas have it
		c.PowerLossAll()
		recoverFrom(c, 0)
		c.Start(0)
		c.WaitReady()

		produceTo(c, 0, "written", 1, 2)
		top, err := c.Node(0).UndeleteTopic(ctx, "asked")
		require.NoError(t, err)
		require.Equal(t, passed, setPartitionClosed(c, made["asked"], 1, record.KindRetire, 2), "it was opened")
		require.Equal(t, stele.TopicActive, top.State)
		produceTo(c, 0, "asked", 1, 2)
		short, end := context.WithTimeout(ctx, time.Minute)
		defer end()
		_, err = c.Node(0).UndeleteTopic(short, "back")
		require.NoError(t, err)
		require.Equal(t, []string{"back/1: 1", produceTo(c, 0, "back", 1, 2)}, readAll(c, 0, "back", 1))

		c.Eventually(func() bool {
			for _, name := range []string{"gone", "open"} {
				top, err := c.Node(0).DescribeTopic(ctx, name)
				require.NoError(t, err)
				if top.State != stele.TopicRetired || top.Deletion.Number>>48 != 1 {
					return false
				}
			}
			return true
		}, "the partitions of what is deleted are closed, in the new epoch")
		for _, name := range []string{"gone", "open"} {
			require.Equal(t, passed, setPartitionClosed(c, made[name], 1, record.KindRestore, 1<<48), "nobody opens it who knows less")
		}
		require.NoError(t, c.Node(0).DeleteTopic(ctx, "written", stele.WithGrace(grace)))
		for _, name := range []string{"gone", "open", "written"} {
			_, err = c.Node(0).UndeleteTopic(ctx, name)
			require.NoError(t, err)
			produceTo(c, 0, name, 1, 3)
		}
	})
}

// A forced recovery loses a permanent deletion that has already sealed one partition. The topic
// is readable, but that partition rejects writes. UndeleteTopic fails at once with a remedy that
// works.
//
// Property: P9, R33
func TestTheMetadataLoseADeletionWithoutAGrace(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 3, Seed: 1}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		c.Eventually(func() bool { return version(c, 0) == metastore.NewestVersion }, "the version is raised")
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Minute)
		defer cancel()
		mustCreate(c, 0, "orders", 2)
		top, err := c.Node(0).DescribeTopic(ctx, "orders")
		require.NoError(t, err)
		kept := []string{produceTo(c, 0, "orders", 1, 1)}
		require.Equal(t, done, setPartitionClosed(c, top, 1, record.KindSeal, 0))
		c.Sleep(2 * time.Second) // all replicas have it
		c.PowerLossAll()
		recoverFrom(c, 0)
		c.Start(0)
		c.WaitReady()

		p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		_, err = p.ProduceTo(ctx, "orders", 1, stele.Record{Value: []byte("late")})
		require.ErrorIs(t, err, stele.ErrTopicDeleted)
		require.NoError(t, p.Close(ctx))
		began := time.Now()
		_, err = c.Node(0).UndeleteTopic(ctx, "orders")
		require.Equal(t, stele.OutcomeRefused, stele.OutcomeOf(err), "%v", err)
		require.ErrorContains(t, err, "its records can be read")
		require.ErrorContains(t, err, "delete the topic")
		require.Less(t, time.Since(began), 30*time.Second)
		require.Equal(t, kept, readAll(c, 0, "orders", 1))
		produceTo(c, 0, "orders", 0, 1)
		require.NoError(t, c.Node(0).DeleteTopic(ctx, "orders"))
		mustCreate(c, 0, "orders", 2)
		produceTo(c, 0, "orders", 1, 2)
	})
}
