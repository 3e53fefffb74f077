//go:build integration

package drills

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/kv"
)

func TestIgnoredSettingsAreLogged(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	feature.Run(t, 1, func(f *feature.Fixture) {
		require.Equal(f, 1, logs.FilterFieldKey("ignored").Len())
		require.Equal(f, 1, logs.FilterField(zap.String("ignored", "RebuildAfter")).Len())

		for _, replicas := range []uint32{1, 0, 3} {
			f.OK(kv.Open(f.Ctx, f.Node(0), "keys", kv.Config{Replicas: replicas}))
		}
		require.Equal(f, 1, logs.FilterMessageSnippet("Replicas applies only").Len())

		f.Create("t", stele.TopicConfig{})
		consumer, err := f.Node(0).NewConsumer(f.Ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"t"}, MaxAttempts: 3})
		require.NoError(f, err)
		for range 2 {
			f.Write("t", 0, feature.Words("a")...)
			f.OK(consumer.Poll(f.Ctx))
		}
		require.Equal(f, 1, logs.FilterMessageSnippet("only to Consumer.Run").Len())
	}, func(cfg *stele.Config) {
		cfg.Logger = zap.New(core)
		cfg.NoRebalance = true
		cfg.RebuildAfter = time.Minute
	})
}
