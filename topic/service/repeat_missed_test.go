package service

import (
	"bytes"
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/schedule/recurring"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/schedule"
)

const day = 24 * time.Hour

// runJob runs a service with one recurring job for five seconds, and returns the times of its runs.
func runJob(f *feature.Fixture, rule string, cfg RepeatConfig) (runs []time.Time) {
	var mu sync.Mutex
	s := mustStart(f, Config{}, func(s *Service) {
		s.RepeatWith("report", rule, cfg, func(_ context.Context, due time.Time) error {
			mu.Lock()
			defer mu.Unlock()
			runs = append(runs, due)
			return nil
		})
	})

	time.Sleep(5 * time.Second)
	require.NoError(f, s.Stop(f.Ctx))
	return runs
}

// restartLater stops the only node, and starts it with its clock at an offset.
func restartLater(f *feature.Fixture, offset time.Duration) {
	f.Stop(0)
	f.SetClock(0, offset)
	f.Restart(0)
}

// nights returns the midnights that are some days after that of today.
func nights(days ...int) (all []time.Time) {
	for _, n := range days {
		all = append(all, time.Now().UTC().Truncate(day).AddDate(0, 0, n))
	}
	return all
}

func TestRepeatCatchesUpUnlessLatestOnly(t *testing.T) {
	for latestOnly, days := range map[bool][]int{false: {1, 2, 3}, true: {3}} {
		feature.Run(t, 1, func(f *feature.Fixture) {
			cfg := RepeatConfig{LatestOnly: latestOnly}
			require.Empty(f, runJob(f, "@daily", cfg))

			restartLater(f, 3*day+time.Hour)
			require.Equal(f, nights(days...), runJob(f, "@daily", cfg))
		})
	}
}

func TestRepeatDoesNotCatchUpWithAClockThatIsSetForward(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		var runs atomic.Int64
		s := mustStart(f, Config{}, func(s *Service) {
			s.Repeat("report", "@every 1m", func(context.Context, time.Time) error {
				runs.Add(1)
				return nil
			})
		})

		time.Sleep(5 * time.Second)
		f.SetClock(0, time.Hour)
		time.Sleep(30 * time.Second)
		require.LessOrEqual(f, runs.Swap(0), int64(2), "the latest occurrence, and perhaps the next")

		f.SetClock(0, 0)
		time.Sleep(3 * time.Minute)
		require.InDelta(f, 3, runs.Load(), 1, "the others still run at their times")
		require.NoError(f, s.Stop(f.Ctx))
	})
}

func TestRepeatCatchesUpOnAHundredOccurrences(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		runJob(f, "@every 1s", RepeatConfig{})

		restartLater(f, 3*day)
		restarted := time.Now().Add(3 * day)
		runs := runJob(f, "@every 1s", RepeatConfig{})
		for len(runs) > 0 && runs[0].Before(restarted.Add(-day)) { // it was due just before the stop
			runs = runs[1:]
		}

		require.InDelta(f, 100+5, len(runs), 1, "the missed ones, and those of five seconds")
		for i, due := range runs {
			require.Equal(f, runs[0].Add(time.Duration(i)*time.Second), due)
		}
		require.WithinDuration(f, restarted.Add(5*time.Second), runs[len(runs)-1], 2*time.Second)
	})
}

// The cluster that wrote the backup may have run the job since.
func TestRepeatDoesNotCatchUpOnTheTimeBeforeARestore(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		runJob(f, "@daily", RepeatConfig{})
		var file bytes.Buffer
		f.OK(backup.Write(f.Ctx, f.Current(), &file, backup.Config{}))

		restored := feature.Start(f.TB, 1)
		restartLater(restored, 3*day+time.Hour)
		f.OK(backup.Restore(f.Ctx, restored.Current(), backup.RestoreConfig{}, &file))
		require.Equal(f, nights(3), runJob(restored, "@daily", RepeatConfig{}))

		restartLater(restored, 6*day+time.Hour)
		require.Equal(f, nights(4, 5, 6), runJob(restored, "@daily", RepeatConfig{}))
	})
}

func TestAnItemBesideTheJobsDoesNotCatchUp(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		runJob(f, "@daily", RepeatConfig{})
		f.Create("own", stele.TopicConfig{})
		scheduler, err := schedule.Open(f.Ctx, f.Current(), "recurring", schedule.Config{})
		require.NoError(f, err)
		require.NoError(f, scheduler.Add(f.Ctx, schedule.Item{ID: "own", Topic: "own", Repeat: "@daily"}))

		restartLater(f, 3*day+time.Hour)
		runJob(f, "@daily", RepeatConfig{})
		require.Len(f, f.Read("own"), 1)
	})
}

func TestAReplacedRuleCatchesUpOnOneOccurrence(t *testing.T) {
	longtest.SkipSlow(t)
	for name, pause := range map[string]func(*feature.Fixture){
		"the service starts with the node": func(f *feature.Fixture) { restartLater(f, day+time.Hour) },
		"the scheduler has caught up first": func(f *feature.Fixture) {
			restartLater(f, day+time.Hour)
			f.Until("the old rule has caught up", func() bool { return len(f.Read("recurring.report")) >= recurring.MaxMissed })
		},
		"only the service was off": func(*feature.Fixture) { time.Sleep(3 * time.Minute) },
	} {
		t.Run(name, func(t *testing.T) {
			feature.Run(t, 1, func(f *feature.Fixture) {
				runJob(f, "@every 1m", RepeatConfig{})

				pause(f)
				require.Len(f, runJob(f, "@daily", RepeatConfig{}), 1)
			})
		})
	}
}

func TestTheRuleThatHasReplacedAnotherCatchesUp(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		runJob(f, "@yearly", RepeatConfig{})
		require.Empty(f, runJob(f, "@daily", RepeatConfig{}))

		restartLater(f, 3*day+time.Hour)
		require.Equal(f, nights(1, 2, 3), runJob(f, "@daily", RepeatConfig{}))
	})
}

func TestAReplacedRuleKeepsItsRetriesAndRedrives(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		runJob(f, "@daily", RepeatConfig{})
		restartLater(f, 4*day+time.Hour)
		f.Until("four nights wait", func() bool { return len(f.Read("recurring.report")) == 4 })

		// The run of the first night has failed, and that of the second was given up and redriven.
		q, err := f.Current().OpenQueue(f.Ctx, "recurring.report", "report")
		require.NoError(f, err)
		begun, err := q.Receive(f.Ctx, 2)
		require.NoError(f, err)
		require.NoError(f, q.Nack(f.Ctx, 0, begun[0]))
		require.NoError(f, q.Reject(f.Ctx, begun[1]))
		f.Until("the dead letter arrives", func() bool { return len(f.Read("recurring-failed")) == 1 })
		f.OK(q.Redrive(f.Ctx))

		require.ElementsMatch(f, nights(1, 2, 4), runJob(f, "@yearly", RepeatConfig{}))
	})
}
