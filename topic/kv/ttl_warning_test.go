package kv_test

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

func TestTTLUnderAMillisecondWarnsOncePerStore(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	feature.Run(t, 1, func(f *feature.Fixture) {
		warningsAfter := func(name string, ttl time.Duration) int {
			store, err := kv.Open(f.Ctx, f.Node(0), name, kv.Config{})
			require.NoError(f, err)
			f.OK(store.Commit(f.Ctx, kv.Put("secret", nil).WithTTL(ttl)))
			return logs.FilterMessageSnippet("TTL under a millisecond").Len()
		}

		require.Zero(f, warningsAfter("a", 0))
		require.Zero(f, warningsAfter("a", time.Millisecond))
		require.Equal(f, 1, warningsAfter("a", 60))
		require.Equal(f, 1, warningsAfter("a", 3600))
		require.Equal(f, 2, warningsAfter("b", time.Millisecond-1))
	}, func(cfg *stele.Config) { cfg.Logger = zap.New(core) })
}
