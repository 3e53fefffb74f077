package service

import (
	"bytes"
	"context"
	"io"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/backup"
)

func TestRepeatRunsEachOccurrenceOnOneNode(t *testing.T) {
	feature.Run(t, 3, func(f *feature.Fixture) {
		var (
			mu       sync.Mutex
			calls    = map[time.Time]int{}
			services [3]*Service
		)
		first := time.Now().Truncate(10 * time.Second).Add(10 * time.Second).UTC()
		deploy := func(i int) {
			f.Via = i
			services[i] = mustStart(f, Config{}, func(s *Service) {
				s.Repeat("report", "@every 10s", func(_ context.Context, due time.Time) error {
					mu.Lock()
					defer mu.Unlock()
					calls[due]++
					if due == first && calls[due] == 1 {
						return io.EOF
					}
					return nil
				})
			})
		}
		for i := range services {
			deploy(i)
		}
		want := map[time.Time]int{first: 1}
		for i, s := range services {
			due := first.Add(time.Duration(i) * 10 * time.Second)
			want[due]++
			time.Sleep(time.Until(due))
			require.NoError(f, s.Stop(f.Ctx))
			deploy(i)
		}
		time.Sleep(5 * time.Second)
		for _, s := range services {
			require.NoError(f, s.Stop(f.Ctx))
		}
		require.Equal(f, want, calls)

		for name, rule := range map[string]string{"report": "at noon", "a/b": "@daily", ":b": "@daily", "a:": "@daily", "a b:c": "@daily", "a:b:c": "@daily", "_stele:b": "@daily"} {
			_, err := Start(f.Ctx, f.Current(), Config{}, func(_ context.Context, s *Service) error {
				s.Repeat(name, rule, func(context.Context, time.Time) error { return nil })
				return nil
			})
			require.ErrorAs(f, err, new(*stele.InvalidError))
		}
	})
}

func TestRepeatOutlivesItsScheduler(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		var calls atomic.Int64
		s := mustStart(f, Config{}, func(s *Service) {
			s.Repeat("report", "@every 10s", func(context.Context, time.Time) error { calls.Add(1); return nil })
		})
		time.Sleep(15 * time.Second)
		require.NoError(f, f.Current().DeleteTopic(f.Ctx, "_stele.schedule.recurring"))
		time.Sleep(time.Second)
		before := calls.Load()
		time.Sleep(80 * time.Second)
		require.Greater(f, calls.Load(), before)
		require.NoError(f, s.Stop(f.Ctx))
	})
}

func TestRepeatIsDeclaredInARestoredScheduler(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		var calls atomic.Int64
		count := func(context.Context, time.Time) error { calls.Add(1); return nil }
		s := mustStart(f, Config{}, func(s *Service) { s.Repeat("old", "@yearly", count) })
		time.Sleep(time.Second)
		var file bytes.Buffer
		f.OK(backup.Write(f.Ctx, f.Current(), &file, backup.Config{Topics: []string{"_stele.schedule.recurring"}}))
		s.Repeat("new", "@every 10s", count)
		time.Sleep(15 * time.Second)
		require.NoError(f, f.Current().DeleteTopic(f.Ctx, "_stele.schedule.recurring"))
		f.OK(backup.Restore(f.Ctx, f.Current(), backup.RestoreConfig{}, &file))
		time.Sleep(time.Second)
		before := calls.Load()
		f.Until("the job recurs", func() bool { return calls.Load() > before })
		require.NoError(f, s.Stop(f.Ctx))
	})
}

func startReport(f *feature.Fixture) {
	s := mustStart(f, Config{}, func(s *Service) {
		s.Repeat("report", "@daily", func(context.Context, time.Time) error { return nil })
	})
	time.Sleep(time.Minute)
	problems, err := f.Current().Problems(f.Ctx)
	require.NoError(f, err)
	require.Empty(f, problems)
	require.NoError(f, s.Stop(f.Ctx))
}

func retentionOfFailedRuns(f *feature.Fixture) stele.Retention {
	t, err := f.Current().DescribeTopic(f.Ctx, "recurring-failed")
	require.NoError(f, err)
	return t.Config.Retention
}

func TestFailedRunsAreKeptForAMonth(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		month := stele.Retention{Age: 30 * 24 * time.Hour}
		startReport(f)
		require.Equal(f, month, retentionOfFailedRuns(f))

		// This is what a node of release 0.12.0 declares when it restarts during an upgrade.
		f.OK(f.Current().EnsureTopic(f.Ctx, "recurring-failed", stele.TopicConfig{Partitions: 1}))
		startReport(f)
		require.Equal(f, month, retentionOfFailedRuns(f))
	})
}

func TestAChosenRetentionOfFailedRunsStays(t *testing.T) {
	for _, chosen := range []stele.Retention{{}, {Age: time.Hour}, {Age: 365 * 24 * time.Hour}} {
		feature.Run(t, 1, func(f *feature.Fixture) {
			f.OK(f.Current().EnsureTopic(f.Ctx, "recurring-failed", stele.TopicConfig{Retention: chosen}))
			startReport(f)
			require.Equal(f, chosen, retentionOfFailedRuns(f))
		})
	}
}
