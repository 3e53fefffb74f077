//go:build integration

package drills

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/service"
)

// A job fails for an hour, with growing delays, and is postponed to disk. A deploy restarts each node in turn.
// The operator learns why it fails, and ends its wait, with only the commands that stele health prints.
func TestAStuckJobIsExplainedAndRetriedByItsAdvice(t *testing.T) {
	longtest.SkipSlow(t)
	startShell(t)
	virtual.Test(t, func(t *testing.T) {
		f := feature.Start(t, longtest.Pick(1, 3), func(cfg *stele.Config) {
			cfg.Tick = 500 * time.Millisecond
			cfg.ElectionTicks = 4
		})
		f.Allow(2 * time.Hour)
		f.Create("t", stele.TopicConfig{})
		f.OK(f.Node(0).CreateQueue(f.Ctx, "t", "q", stele.QueueConfig{DeleteFinished: true, MaxRetryDelay: time.Hour}))

		broken, repair := context.WithCancel(t.Context())
		defer repair()
		client := f.Connect()
		runWorkers(t, client, func(s *service.Service) {
			s.Work("t", "q", 2, func(_ context.Context, job stele.QueueMessage) error {
				if string(job.Value) == "bad" && broken.Err() == nil {
					return errPassword
				}
				return nil
			})
		})
		q, err := client.OpenQueue(f.Ctx, "t", "q")
		require.NoError(t, err)
		status := func() stele.QueueStatus {
			s, err := q.Status(f.Ctx)
			require.NoError(t, err)
			return s
		}

		f.Write("t", 0, feature.Words("bad a b c")...)
		virtual.Sleep(80 * time.Minute)
		require.Greater(t, status().OldestAge, time.Hour, "SteleQueueLagging fires")
		list := printed(t, f.Node(0), "jobs_failing", "queue jobs")
		retry := printed(t, f.Node(0), "jobs_failing", "queue retry")

		for i := range f.Len() {
			f.Stop(i)
			f.Restart(i)
			virtual.Sleep(time.Minute)
		}
		node := f.Node(0)
		require.Contains(t, mustRun(t, node, list...), errPassword.Error())

		if f.Len() > 1 { // a single node forgets the failures that it has seen
			require.Equal(t, retry, printed(t, node, "jobs_failing", "queue retry"))
		}

		repair()
		virtual.Sleep(time.Minute)
		require.EqualValues(t, 1, status().Delayed)
		mustRun(t, node, retry...)
		require.True(t, virtual.Until(time.Second, 100*time.Millisecond, func() bool { return status().Depth == 0 }))
		require.True(t, virtual.Until(time.Minute, 5*time.Second, func() bool { return runCommand(t, node, "health").status == 0 }))
	})
}
