package producer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

func TestShortLivedProducersSpreadRecords(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		_, err := c.Node(1).Topics.CreateTopic(t.Context(), "orders", metastore.TopicConfig{Partitions: 6, Replicas: 1})
		require.NoError(t, err)
		rig.Pass(time.Second)
		var counts [6]int
		for range 300 {
			p := rig.NewProducer(t, c.Node(2), topic.ProducerConfig{Anonymous: true})
			at, err := p.Produce(t.Context(), "orders", rig.Record("x"))
			require.NoError(t, err)
			require.NoError(t, p.Close(t.Context()))
			counts[at[0].Partition]++
		}
		for _, n := range counts {
			require.InDelta(t, 50, n, 42, "%v", counts) // 6.5 standard deviations
		}
	})
}
