//go:build integration

package inspect

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/storage"
)

// The logs hold refused batches, probes, and IDs that were appended again after their window.
func TestLogWithMessageIDs(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
		c.StartAll()
		t, ctx, n := c.T, c.T.Context(), c.Node(0)
		_, err := n.CreateTopic(ctx, "t", stele.TopicConfig{DeduplicationWindow: 10 * time.Second})
		require.NoError(t, err)
		write := func(ids int) {
			var wg sync.WaitGroup
			for range 4 {
				p, err := n.NewProducer(stele.ProducerConfig{})
				require.NoError(t, err)
				for i := range ids {
					wg.Go(func() {
						_, _, err := p.ProduceOnce(ctx, "t", fmt.Sprint(i), stele.Record{})
						assert.NoError(t, err)
					})
				}
			}
			wg.Wait()
		}
		write(20)
		_, err = n.AddPartitions(ctx, "t", 2)
		require.NoError(t, err)
		write(30)
		c.Sleep(20 * time.Second)
		write(30)
		c.Close(0)

		off, err := storage.ReadOffline(c.Member(0).FS, testcluster.Dir)
		require.NoError(t, err)
		records := 0
		for _, r := range off.Replicas {
			g, err := inspectGroup(off, r)
			require.NoError(t, err)
			records += int(g.Records)
		}
		require.Equal(t, 60, records)
	})
}
