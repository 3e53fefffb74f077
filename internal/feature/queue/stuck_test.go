package queue_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/topictest"
)

// failAll runs a worker until it has failed n jobs, each with a delay and an error that names it.
func (f *fixture) failAll(n int, delay time.Duration) {
	failed := make(chan struct{}, n)
	stop := f.work(1, func(_ context.Context, m stele.QueueMessage) error {
		failed <- struct{}{}
		return queue.RetryAfter(delay, fmt.Errorf("job %d, attempt %d", m.Offset, m.Attempt))
	})
	for range n {
		<-failed
	}
	time.Sleep(time.Second)
	stop()
}

// oldestAges returns the age of the oldest job in the queue's status, and in the metrics of a node.
func (f *fixture) oldestAges(registry *prometheus.Registry) (status, metric float64) {
	families, err := registry.Gather()
	require.NoError(f, err)
	for _, family := range families {
		if family.GetName() == "stele_queue_oldest_job_age_seconds" {
			metric = family.Metric[0].Gauge.GetValue()
		}
	}
	return f.status().OldestAge.Seconds(), metric
}

func TestAgeIncludesPostponedJobs(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		registry := prometheus.NewRegistry()
		c := feature.Start(t, 1, func(cfg *stele.Config) { cfg.Metrics = registry }).Cluster
		f := newFixture(t, c.Node(0), stele.TopicConfig{}, stele.QueueConfig{DeleteFinished: true})

		var appended []time.Time
		expectAgeOf := func(job int) {
			f.Helper()
			time.Sleep(10 * time.Second)
			status, metric := f.oldestAges(registry)
			require.InDelta(f, time.Since(appended[job]).Seconds(), status, 1)
			require.InDelta(f, time.Since(appended[job]).Seconds(), metric, 1)
		}

		// The oldest job is due last, and a record's own timestamp says nothing of its age.
		for i := range 4 {
			appended = append(appended, time.Now())
			f.produce(0, stele.Record{Timestamp: time.UnixMilli(1)})
			f.postpone(1, time.Duration(9-i)*time.Hour)
			time.Sleep(20 * time.Second)
		}
		f.produce(0, numbered(4, 10)...)
		f.finish(10)
		f.awaitStart(14)
		expectAgeOf(0)

		c.Kill(0)
		c.Restart(0)
		f.use(c.Node(0))
		expectAgeOf(0)

		f.ok(f.q.Cancel(f.ctx, 0, 0))
		expectAgeOf(1)

		f.ok(f.q.RetryNow(f.ctx, func(j stele.QueueJob) bool { return j.Offset == 1 }))
		expectAgeOf(1)
		require.NoError(f, f.q.Ack(f.ctx, f.receive(1)...))
		expectAgeOf(2)

		f.ok(f.q.RetryNow(f.ctx, nil))
		expectAgeOf(2)
		require.NoError(f, f.q.Ack(f.ctx, f.receive(2)...))
		time.Sleep(10 * time.Second)
		status, metric := f.oldestAges(registry)
		require.Zero(f, status+metric)
	})
}

func TestLastErrorLastsAsLongAsItsJob(t *testing.T) {
	for _, postponed := range []bool{false, true} {
		withNode(t, stele.TopicConfig{}, stele.QueueConfig{DeleteFinished: postponed}, func(f *fixture, c *topictest.Cluster) {
			errorAfterRestart := func(state stele.JobState) string {
				c.Kill(0)
				c.Restart(0)
				f.use(c.Node(0))
				jobs := collect(f, f.q.Jobs(f.ctx, state))
				require.Len(f, jobs, 1)
				require.Equal(f, "0", string(jobs[0].Value))
				return jobs[0].Error
			}

			f.produce(0, numbered(0, 1)...)
			f.failAll(1, time.Hour)
			f.produce(0, numbered(1, 5)...)
			f.finish(5)
			if postponed {
				f.awaitStart(6)
			}
			require.Equal(f, "job 0, attempt 1", errorAfterRestart(stele.JobDelayed))

			f.ok(f.q.RetryNow(f.ctx, nil))
			time.Sleep(time.Second)
			require.Equal(f, "job 0, attempt 1", errorAfterRestart(stele.JobWaiting))

			f.failAll(1, time.Hour)
			time.Sleep(5 * time.Second)
			require.Equal(f, "job 0, attempt 2", errorAfterRestart(stele.JobDelayed))
		})
	}
}

func TestRetryNow(t *testing.T) {
	for _, n := range []int{30, 3000} { // in memory, and mostly on disk
		withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, c *topictest.Cluster) {
			f.use(c.Connect())
			retry := func(match func(stele.QueueJob) bool) int {
				retried, err := f.q.RetryNow(f.ctx, match)
				require.NoError(f, err)
				return retried
			}
			tenth := func(j stele.QueueJob) bool { return j.Offset%10 == 0 }

			f.produce(0, numbered(0, n)...)
			f.postpone(n, 7*24*time.Hour)
			time.Sleep(time.Second)

			// The selected jobs fail again, and are selected again.
			require.Equal(f, n/10, retry(tenth))
			require.Zero(f, retry(tenth))
			f.postpone(n/10, time.Hour)
			require.Equal(f, n/10, retry(tenth))
			require.Equal(f, map[int]int{3: n / 10}, f.finish(n/10))
			f.receivesNothing(5 * time.Second)

			left := n - n/10
			require.Len(f, collect(f, f.q.Jobs(f.ctx, stele.JobDelayed)), left)
			require.EqualValues(f, left, f.status().Delayed)
			canceled, err := f.q.Cancel(f.ctx, 0, 0)
			require.NoError(f, err)
			require.False(f, canceled)

			// A delay that begins after all have ended has its full length.
			require.Equal(f, left, retry(nil))
			f.postpone(left, 30*time.Second)
			for _, job := range collect(f, f.q.Jobs(f.ctx, stele.JobDelayed)) {
				require.WithinDuration(f, time.Now().Add(30*time.Second), job.Until, 5*time.Second)
			}
			f.receivesNothing(25 * time.Second)
			require.Equal(f, map[int]int{3: left}, f.finish(left))
			f.receivesNothing(5 * time.Second)
			require.Equal(f, stele.QueueStatus{Acked: int64(n)}, f.counts())
		})
	}
}

// The selected jobs are larger than the state can hold, and fail again.
func TestRetryNowMakesRoomForLargeJobs(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{DeleteFinished: true}, func(f *fixture, _ *topictest.Cluster) {
		const n = 30
		for range n {
			f.produce(0, stele.Record{Value: make([]byte, 200<<10)})
		}
		f.postpone(n, time.Hour)
		f.produce(0, numbered(n, 2*n)...)
		f.finish(2 * n)
		f.awaitStart(3 * n)

		stop := f.work(1, func(context.Context, stele.QueueMessage) error {
			return queue.RetryAfter(50*time.Second, fmt.Errorf("again"))
		})
		defer stop()
		retried, err := f.q.RetryNow(f.ctx, func(stele.QueueJob) bool { return true })
		require.NoError(f, err)
		require.Equal(f, n, retried)
	})
}

func TestRetryNowNeedsClusterVersion12(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := feature.Start(t, 1, func(cfg *stele.Config) { cfg.MaxVersion = 11 }).Cluster
		f := newFixture(t, c.Connect(), stele.TopicConfig{}, stele.QueueConfig{})
		f.produce(0, numbered(0, 1)...)
		f.failAll(1, time.Hour)
		require.Equal(t, "job 0, attempt 1", collect(f, f.q.Jobs(f.ctx, stele.JobDelayed))[0].Error)

		var version *stele.ClusterVersionError
		require.ErrorAs(t, errOf(f.q.RetryNow(f.Within(time.Second), nil)), &version)
		require.EqualValues(t, 12, version.Needs)
	})
}
