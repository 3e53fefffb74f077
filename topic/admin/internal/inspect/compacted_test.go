//go:build integration

package inspect

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/storage"
)

func TestCompactedLog(t *testing.T) {
	// The journal is large enough not to rotate, which would cause a checkpoint.
	large := func(cfg *stele.Config) { cfg.JournalBytes = 1 << 20 }
	testcluster.Run(t, testcluster.Options{Nodes: 1, Config: large}, func(c *testcluster.Cluster) {
		c.StartAll()
		t, ctx, tp := c.T, c.T.Context(), stele.TopicPartition{Topic: "t"}
		inspect := func() *group {
			off, err := storage.ReadOffline(c.Member(0).FS, testcluster.Dir)
			require.NoError(t, err)
			g, err := inspectGroup(off, off.Replicas[len(off.Replicas)-1])
			require.NoError(t, err)
			return g
		}
		_, err := c.Node(0).CreateTopic(ctx, tp.Topic, stele.TopicConfig{Compact: true})
		require.NoError(t, err)
		p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		a, b := stele.Record{Key: []byte("a")}, stele.Record{Key: []byte("b")}
		require.NoError(t, p.ProduceIf(ctx, tp, 0, a, b, a, a))
		require.Error(t, p.ProduceIf(ctx, tp, 0, a))
		require.NoError(t, c.Node(0).CompactTopic(ctx, tp.Topic))
		require.NoError(t, p.ProduceIf(ctx, tp, 4, a))
		c.Sleep(time.Second)
		before := inspect() // no checkpoint yet: the whole log is replayed
		require.EqualValues(t, 5, before.Records)
		c.Sleep(15 * time.Second)
		c.Close(0)
		after := inspect()
		require.Equal(t, []int64{0, 4, 5, 3}, []int64{after.Start, after.CompactedBelow, after.HighWatermark, int64(after.Records)})
		require.Equal(t, resultNotCompared, compareGroups([]*group{before, after}).Result)
		require.Equal(t, ResultEqual, compareGroups([]*group{after, inspect()}).Result)
	})
}
