//go:build integration

package clustertest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testmain"
)

func TestMain(m *testing.M) { testmain.Run(m) }

const day = 24 * time.Hour

func ensureTopic(f *feature.Fixture, cfg stele.TopicConfig) stele.TopicConfig {
	f.Helper()
	t, err := f.Current().EnsureTopic(f.Ctx, "t", cfg)
	require.NoError(f, err)
	return t.Config
}

func ensureQueue(f *feature.Fixture, cfg stele.QueueConfig) func() stele.QueueConfig {
	f.Helper()
	q, err := f.Current().EnsureQueue(f.Ctx, "t", "q", cfg)
	require.NoError(f, err)
	return func() stele.QueueConfig {
		s, err := q.Status(f.Ctx)
		require.NoError(f, err)
		return s.Config
	}
}

func TestEnsureTopic(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	kept := func() (settings []string) {
		for _, entry := range logs.TakeAll() {
			if name, ok := entry.ContextMap()["setting"].(string); ok {
				settings = append(settings, name)
			}
		}
		return settings
	}
	feature.Run(t, 1, func(f *feature.Fixture) {
		keep := func(age time.Duration) stele.TopicConfig {
			return stele.TopicConfig{Retention: stele.Retention{Age: age}}
		}
		require.Equal(f, 7*day, ensureTopic(f, keep(7*day)).Retention.Age)
		require.Equal(f, 7*day, ensureTopic(f, keep(7*day)).Retention.Age)
		f.OK(f.Current().EnsureTopic(f.Ctx, "table", stele.TopicConfig{Compact: true}))
		require.Empty(f, kept(), "defaults are no difference")

		require.Equal(f, 9*day, ensureTopic(f, keep(9*day)).Retention.Age, "a new build")
		require.Equal(f, 9*day, ensureTopic(f, keep(7*day)).Retention.Age, "the old build restarts")
		require.Equal(f, []string{"Retention.Age"}, kept())

		f.OK(f.Current().SetRetention(f.Ctx, "t", stele.Retention{Age: day}))
		got := ensureTopic(f, stele.TopicConfig{Partitions: 2, Compact: true, Retention: stele.Retention{Age: 9 * day}, DeduplicationWindow: time.Hour})
		require.Equal(f, []string{"Partitions", "Retention.Age", "Compact"}, kept())
		require.Equal(f, []any{uint32(1), day, false, time.Hour}, []any{got.Partitions, got.Retention.Age, got.Compact, got.DeduplicationWindow})

		require.ErrorAs(f, feature.ErrOf(f.Current().EnsureTopic(f.Ctx, "t", keep(-1))), new(*stele.InvalidError))
		require.ErrorIs(f, feature.ErrOf(f.Current().EnsureTopic(f.Ctx, "T", keep(0))), stele.ErrTopicExists)
		require.NoError(f, f.Current().DeleteTopic(f.Ctx, "t", stele.WithGrace(time.Hour)))
		require.Equal(f, stele.OutcomeRefused, stele.OutcomeOf(feature.ErrOf(f.Current().EnsureTopic(f.Ctx, "t", keep(0)))))

		require.NoError(f, f.Current().DeleteTopic(f.Ctx, "t"))
		ensureTopic(f, keep(day))
		require.Equal(f, 2*day, ensureTopic(f, keep(2*day)).Retention.Age, "the operator changed an earlier topic")
	}, func(cfg *stele.Config) { cfg.Logger = zap.New(core) })
}

func TestEnsureQueue(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		ensureTopic(f, stele.TopicConfig{})
		f.Create("failed", stele.TopicConfig{})
		q, err := f.Current().CreateQueue(f.Ctx, "t", "q", stele.QueueConfig{Visibility: time.Minute})
		require.NoError(f, err)

		declared := stele.QueueConfig{DeadLetter: "failed", RetryDelay: time.Minute, DeleteFinished: true}
		want := stele.QueueConfig{Visibility: time.Minute, DeadLetter: "failed", MaxAttempts: 5, RetryDelay: time.Minute}
		require.Equal(f, want, ensureQueue(f, declared)())

		want.MaxAttempts = 50
		require.NoError(f, q.SetConfig(f.Ctx, want))
		declared.RetryDelay, declared.MaxAttempts, want.RetryDelay = time.Hour, 7, time.Hour
		require.Equal(f, want, ensureQueue(f, declared)())

		f.Use(f.Connect())
		require.Equal(f, want, ensureQueue(f, stele.QueueConfig{Timeout: time.Hour})(), "a client changes nothing")
		f.Use(f.Node(0))
		f.OK(f.Current().EnsureQueue(f.Ctx, "t", "other", stele.QueueConfig{}))
		require.ErrorAs(f, feature.ErrOf(f.Current().EnsureQueue(f.Ctx, "t", "other", stele.QueueConfig{Visibility: -time.Second})), new(*stele.InvalidError))
	})
}
