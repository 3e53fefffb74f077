package queue_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/queue"
)

func TestTenantsListsTheLargestAndThePaused(t *testing.T) {
	withFlow(t, 1, stele.QueueConfig{}, func(f *fixture, c *feature.Fixture) {
		f.use(c.Connect())
		f.fill(3, func(int) stele.Record { return jobOf("big\xff", "", "") })
		require.NoError(t, f.q.Nack(f.ctx, time.Hour, f.take(2, 0, 1)[0]))
		f.fill(1100, func(i int) stele.Record { return jobOf(strconv.Itoa(i), "", "") })
		require.NoError(t, f.q.PauseTenant(f.ctx, "idle"))
		f.ok(f.q.Cancel(f.ctx, 0, 3))

		all, err := f.q.Tenants(f.ctx)
		require.NoError(t, err)
		require.Equal(t, 1101, all.Count)
		require.Len(t, all.List, 1001)
		require.Equal(t, queue.Tenant{Name: "big\xff", Depth: 3, Leased: 1, Delayed: 1}, all.List[0])
		require.Equal(t, queue.Tenant{Name: "idle", Paused: true}, all.List[1000])

		named, err := f.q.Tenants(f.ctx, "999", "0", "999")
		require.NoError(t, err)
		require.Equal(t, []queue.Tenant{{Name: "999", Depth: 1}, {Name: "0"}}, named.List)
	})
}

func TestCallsOnTenantsNeedATenantHeader(t *testing.T) {
	feature.Run(t, 1, func(c *feature.Fixture) {
		f := newFixture(c, c.Node(0), stele.TopicConfig{}, stele.QueueConfig{OrderByKey: true})
		f.produce(0, jobOf("", "", ""))

		for _, err := range []error{f.q.PauseTenant(f.ctx, ""), errOf(f.q.CancelTenant(f.ctx, "")), errOf(f.q.Tenants(f.ctx))} {
			require.ErrorAs(t, err, new(*stele.InvalidError))
		}
		f.take(1, 0)
	})
}

func TestCancelTenantFindsItsJobsEverywhere(t *testing.T) {
	for _, letters := range []bool{false, true} {
		cfg := stele.QueueConfig{OrderByKey: true, DeleteFinished: true, DeadLetter: "dead", DeadLetterCanceled: letters}
		withFlow(t, 1, cfg, func(f *fixture, c *feature.Fixture) {
			tenants := func(i int) stele.Record { return jobOf([]string{"gone", "kept"}[i%2], "", strconv.Itoa(i%40)) }
			f.fill(20, tenants)
			require.NoError(t, f.q.Nack(f.ctx, 10*time.Minute, f.receive(20)...))
			f.fill(50, func(int) stele.Record { return jobOf("done", "", "") })
			f.ack(f.receive(50))
			f.awaitStart(70)

			f.fill(2400, tenants)
			leased := f.receive(20)
			require.NoError(t, f.q.Nack(f.ctx, time.Minute, leased[:10]...))

			c.Stop(0)
			c.Restart(0)
			c.WaitReady()
			f.use(c.Node(0))
			n, err := f.q.CancelTenant(f.ctx, "gone")
			require.NoError(t, err)
			require.Equal(t, 1210, n)
			require.Equal(t, map[string]int64{"kept": 1210}, f.depths())
			require.Len(t, collect(f, f.q.Jobs(f.ctx, stele.JobDelayed)), 15)

			f.produce(0, jobOf("gone", "", "0"))
			f.ack(f.take(10, 2470)) // the key of a postponed job is free

			defer f.work(32, func(_ context.Context, m stele.QueueMessage) error {
				require.Equal(t, "kept", tenantOf(m))
				return nil
			})()
			time.Sleep(10 * time.Minute)

			want := stele.QueueStatus{Acked: 50 + 1210 + 1, Canceled: 1210}
			if letters {
				want.DeadLettered = 1210
			}
			f.drained()
			require.Equal(t, want, f.counts())
		})
	}
}

func TestACanceledJobOfAPlainQueueBecomesADeadLetterOnRequest(t *testing.T) {
	feature.Run(t, 1, func(c *feature.Fixture) {
		f := newFixture(c, c.Node(0), stele.TopicConfig{Partitions: 2}, stele.QueueConfig{DeadLetter: "dead", DeadLetterCanceled: true})
		f.produce(1, feature.Words("leased waiting kept")...)
		f.receive(1)
		f.ok(f.q.Cancel(f.ctx, 1, 0))
		f.ok(f.q.Cancel(f.ctx, 1, 1))

		defer f.work(1, func(context.Context, stele.QueueMessage) error { return nil })()
		f.drained()
		require.Equal(t, stele.QueueStatus{Acked: 1, Canceled: 2, DeadLettered: 2}, f.counts())
		for _, letter := range collect(f, f.q.DeadLetters(f.ctx, stele.FromStart())) {
			require.Equal(t, "canceled", letter.Error)
		}

		n, err := f.q.Redrive(f.ctx)
		require.NoError(t, err)
		require.Zero(t, n)
		f.ok(f.q.RedriveLetter(f.ctx, 0))
		require.EqualValues(t, 2, f.drained().Acked)
	})
}

func TestExplainNamesWhatAJobWaitsFor(t *testing.T) {
	withFlow(t, 1, stele.QueueConfig{OrderByKey: true, TenantConcurrency: 1, DeleteFinished: true}, func(f *fixture, _ *feature.Fixture) {
		explains := func(o stele.Offset, reason queue.Reason, behind stele.Offset) {
			t.Helper()
			got, err := f.q.Explain(f.ctx, 0, o)
			require.NoError(t, err)
			require.Equal(t, queue.Explanation{Reason: reason, Behind: behind}, got)
		}
		set := func(cfg stele.QueueConfig) {
			cfg.TenantHeader = "tenant"
			require.NoError(t, f.q.SetConfig(f.ctx, cfg))
		}

		f.produce(0, jobOf("a", "", "done"), jobOf("a", "", "k"), jobOf("b", "", ""))
		f.ack(f.take(10, 0, 2))
		require.NoError(t, f.q.Nack(f.ctx, time.Hour, f.take(10, 1)...))
		explains(1, queue.WaitsForRetry, 0)
		f.awaitStart(3)
		explains(1, queue.WaitsForRetry, 0) // on disk
		explains(0, queue.NotWaiting, 0)
		explains(3, queue.NotWaiting, 0)

		f.produce(0, jobOf("a", "", "k"), jobOf("a", "", ""), jobOf("a", "", ""), jobOf("a", "", ""), jobOf("b", "", ""))
		explains(3, queue.WaitsForKey, 1)
		explains(4, queue.WaitsForWorker, 0)
		f.take(1, 4)
		explains(4, queue.WaitsForResult, 0)
		explains(5, queue.WaitsForTenantConcurrency, 0)

		require.NoError(t, f.q.PauseTenant(f.ctx, "b"))
		explains(7, queue.WaitsForTenantResume, 0)
		require.NoError(t, f.q.Pause(f.ctx))
		explains(7, queue.WaitsForResume, 0)
		require.NoError(t, f.q.Resume(f.ctx))

		set(stele.QueueConfig{OrderByKey: true, Concurrency: 1})
		explains(5, queue.WaitsForConcurrency, 0)
		set(stele.QueueConfig{OrderByKey: true, TenantRate: 0.01, Rate: 0.01})
		f.take(1, 5)
		explains(6, queue.WaitsForTenantRate, 0)
		require.NoError(t, f.q.ResumeTenant(f.ctx, "b"))
		explains(7, queue.WaitsForRate, 0)
	})
}
