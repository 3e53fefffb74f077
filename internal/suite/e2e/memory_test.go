//go:build integration

package e2e

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
)

func TestMemoryBudgetRange(t *testing.T) {
	for _, budget := range []int64{-1, 512, 128<<20 - 1, 1<<40 + 1} {
		_, err := stele.Open(t.Context(), stele.Config{Dir: t.TempDir(), MemoryBytes: budget})
		var invalid *stele.ConfigError
		require.ErrorAs(t, err, &invalid)
		require.Equal(t, &stele.ConfigError{Field: "MemoryBytes", Value: budget, Allowed: "128 MiB to 1 TiB"}, invalid)
	}
}

func TestMemoryBudgetSizesProducers(t *testing.T) {
	for explicit, want := range map[int]int{0: 16 << 20, 1 << 20: 1 << 20} {
		virtual.Test(t, func(t *testing.T) {
			c := topictest.Start(t, 2, func(cfg *stele.Config) { cfg.MemoryBytes = 128 << 20 })
			ctx, node := t.Context(), c.Node(0)
			_, err := node.CreateTopic(ctx, "orders", stele.TopicConfig{})
			require.NoError(t, err)
			p, err := node.NewProducer(stele.ProducerConfig{MaxBufferedBytes: explicit, FailWhenFull: true})
			require.NoError(t, err)
			_, err = p.Produce(ctx, "orders", stele.Record{})
			require.NoError(t, err)

			c.Kill(1) // without a quorum the next record stays buffered
			p.ProduceAsync(ctx, "orders", stele.Record{Value: make([]byte, 1<<10)}, func(stele.Position, error) {})
			_, err = p.Produce(ctx, "orders", stele.Record{Value: make([]byte, want-100)})
			var full *stele.BufferFullError
			require.ErrorAs(t, err, &full)
			require.Equal(t, want, full.Max)
		})
	}
}
