//go:build integration

package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/raftlog"
)

// A single node leads its partitions as soon as it restarts, while it is still applying their logs.
//
// Property: P3, R34
func TestHighWatermarkDoesNotGoBackDuringReplay(t *testing.T) {
	const records = 200
	testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
		c.StartAll()
		f := feature.On(c.T, c.Node(0))
		f.Create("orders", stele.TopicConfig{})
		producer, err := c.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(f, err)
		for range records {
			f.OK(producer.Produce(f.Ctx, "orders", stele.Record{Value: make([]byte, 1000)}))
		}

		c.PowerLoss(0)
		c.Member(0).FS.SetHook(func(op simfs.Op) error {
			if op.Length > 0 && strings.HasSuffix(op.Path, ".seg") {
				time.Sleep(500 * time.Millisecond) // makes the replay last
			}
			return nil
		})
		c.Start(0)
		f.Use(c.Node(0))

		var replaying stele.PartitionStatus
		f.Until("the node leads", func() bool {
			for _, p := range c.Node(0).Status().Partitions {
				replaying = p
			}
			return replaying.Role == raftlog.RoleLeaderActive
		})
		require.False(f, replaying.Readable, "with the high watermark %d", replaying.HighWatermark)

		reader, err := c.Node(0).NewReader(f.Ctx, stele.TopicPartition{Topic: "orders"}, stele.FromStart())
		require.NoError(f, err)
		defer reader.Close()
		require.EqualValues(f, records, reader.HighWatermark())
		require.EqualValues(f, records, f.Replica("orders").HighWatermark)
	})
}
