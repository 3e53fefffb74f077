//go:build integration

package e2e

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
)

// The disk of a partition's leader hangs. A reader on a node without a replica leaves that
// replica, and compaction does not wait for it.
func TestStalledReplicaHoldsUpNothing(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 4, NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		t, tp := c.T, stele.TopicPartition{Topic: "prices"}
		c.StartAll()
		c.Sleep(5 * time.Second)
		created, err := c.Node(0).CreateTopic(t.Context(), tp.Topic, stele.TopicConfig{Replicas: 3, Compact: true})
		require.NoError(t, err)
		c.Sleep(time.Second)
		leader, _ := leadsOne(c, tp.Topic)
		hosts := c.Hosts(created.Partitions[0].Group, c.Conf(created.Partitions[0].Group).Voters)
		follower := hosts[(slices.Index(hosts, leader)+1)%3]
		outsider := c.Node(slices.IndexFunc([]int{0, 1, 2, 3}, func(i int) bool { return !slices.Contains(hosts, i) }))
		reader, err := outsider.NewReader(t.Context(), tp, stele.FromStart())
		require.NoError(t, err)
		defer reader.Close()

		healed := make(chan struct{})
		defer close(healed)
		c.Member(leader).FS.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpSync && strings.Contains(op.Path, "/journal/") {
				<-healed
			}
			return nil
		})
		c.Sleep(20 * time.Second) // a heartbeat is written, and the node resigns
		producer, err := c.Node(follower).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		within := func(op func(context.Context) error) {
			t.Helper()
			ctx, cancel := context.WithTimeout(t.Context(), testcluster.ProgressWithin)
			defer cancel()
			require.NoError(t, op(ctx))
		}
		r := stele.Record{Key: []byte("key"), Value: []byte("value")}
		within(func(ctx context.Context) error { _, err := producer.Produce(ctx, tp.Topic, r, r); return err })
		within(func(ctx context.Context) error { _, err := reader.Fetch(ctx, 1<<10); return err })
		within(func(ctx context.Context) error { return outsider.CompactTopic(ctx, tp.Topic) })
	})
}

// Calls to a node that has been silent for a while end early, so an operation that tries
// it for many partitions is not delayed by a timeout for each.
func TestSilentNodeCostsOneTimeout(t *testing.T) {
	testcluster.Run(t, testcluster.Options{NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		c.Sleep(5 * time.Second)
		created, err := c.Node(0).CreateTopic(t.Context(), "orders", stele.TopicConfig{Partitions: 3, Replicas: 1})
		require.NoError(t, err)
		lost := slices.IndexFunc(created.Partitions, func(p metastore.Partition) bool { return p.Replicas[0].Node == c.Node(2).Status().Node })
		c.Isolate(2)
		c.Sleep(7 * time.Second)
		ctx, cancel := context.WithTimeout(t.Context(), 2100*time.Millisecond)
		defer cancel()
		_, err = c.Node(0).NewReader(ctx, stele.TopicPartition{Topic: "orders", Partition: uint32(lost)}, stele.FromEnd())
		require.ErrorContains(t, err, "the link is broken")
	})
}
