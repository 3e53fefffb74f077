package queue_test

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/topictest"
)

var prefetching = queue.WorkConfig{Workers: 2, Prefetch: 20}

// sleepFor is a handler that takes as long as its job says, if that is a duration.
func sleepFor(_ context.Context, m stele.QueueMessage) error {
	takes, _ := time.ParseDuration(string(m.Value))
	time.Sleep(takes)
	return nil
}

// startPrefetching returns once quick jobs have raised the prefetching to its limit.
func (f *fixture) startPrefetching() (stop func()) {
	stop = f.working(f.q, prefetching, sleepFor)
	f.produce(0, numbered(0, 50)...)
	f.drained()
	return stop
}

// requireUnused checks that n jobs are waiting, and have used no attempt.
func (f *fixture) requireUnused(n int) {
	f.Helper()
	messages, err := f.q.ReceiveWithin(f.ctx, n+1, 0)
	require.NoError(f, err)
	require.Len(f, messages, n)
	for _, m := range messages {
		require.Equal(f, 1, m.Attempt)
	}
}

func TestPrefetchKeepsItsLimits(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{Timeout: 3 * time.Millisecond}, func(f *fixture, _ *topictest.Cluster) {
		for _, n := range []int{-1, 4097} {
			require.ErrorAs(f, f.q.Work(f.ctx, queue.WorkConfig{Prefetch: n}, sleepFor), new(*stele.InvalidError))
		}

		f.produce(0, numbered(0, 200)...)
		var running atomic.Int32
		defer f.working(f.q, prefetching, func(ctx context.Context, _ stele.QueueMessage) error {
			assert.LessOrEqual(f, running.Add(1), int32(2))
			defer running.Add(-1)
			time.Sleep(time.Millisecond)
			assert.NoError(f, ctx.Err(), "the wait for a handler is not part of Timeout")
			return nil
		})()

		var most int64
		for s := f.status(); s.Depth > 0; s = f.status() {
			most = max(most, s.Leased)
			time.Sleep(1700 * time.Microsecond)
		}
		require.EqualValues(f, 2+20, most)
	})
}

func TestPrefetchedJobsDoNotWaitBehindSlowOnes(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, c *topictest.Cluster) {
		defer f.startPrefetching()()
		f.use(c.Connect())
		f.produce(0, feature.Words("2s 2s 2s 2s 2s")...)
		time.Sleep(50 * time.Millisecond)
		require.EqualValues(f, 5, f.status().Leased)

		time.Sleep(80 * time.Millisecond)
		f.requireUnused(3)
	})
}

func TestSlowJobsAreNotPrefetched(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, feature.Words("1s 1s 1s 1s 1s 1s")...)
		defer f.working(f.q, prefetching, sleepFor)()
		time.Sleep(1050 * time.Millisecond)
		f.requireUnused(2)
	})
}

func TestStoppingReleasesPrefetchedJobs(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
		stop := f.startPrefetching()
		f.produce(0, feature.Words("50ms 50ms 50ms 50ms 50ms")...)
		time.Sleep(30 * time.Millisecond)
		stop()

		require.EqualValues(f, 50+2, f.status().Acked)
		f.requireUnused(3)
	})
}

func TestStoppingAwaitsLeasesInFlight(t *testing.T) {
	withRemoteLeader(t, 5, func(f *fixture, tap *tap) {
		time.AfterFunc(time.Second, tap.hold())
		stop := f.working(f.q, prefetching, sleepFor)
		synctest.Wait()
		require.NotZero(f, f.status().Leased)

		stop()
		f.requireUnused(4)
	})
}

func TestPrefetchEndsWhenABacklogTurnsSlow(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
		defer f.startPrefetching()()
		f.produce(0, slices.Repeat([]stele.Record{{Value: []byte("30ms")}}, 200)...)

		time.Sleep(time.Second + time.Millisecond)
		require.EqualValues(f, prefetching.Workers, f.status().Leased)
	})
}
