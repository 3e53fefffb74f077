package queue_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/topictest"
)

func TestRetryingJobShowsItsLastError(t *testing.T) {
	withNode(t, stele.TopicConfig{Partitions: 2}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, numbered(0, 1)...)
		f.produce(1, numbered(1, 1)...)
		stop := f.work(1, func(_ context.Context, m stele.QueueMessage) error {
			return queue.RetryAfter(time.Duration(m.Attempt)*time.Minute, fmt.Errorf("partition %d, attempt %d", m.Partition, m.Attempt))
		})
		errorsOf := func(state stele.JobState) (all []string) {
			for _, job := range collect(f, f.q.Jobs(f.ctx, state)) {
				all = append(all, job.Error)
			}
			return all
		}
		want := []string{"partition 0, attempt 2", "partition 1, attempt 2"}
		time.Sleep(90 * time.Second)
		require.Equal(f, want, errorsOf(stele.JobDelayed))
		stop()
		time.Sleep(2 * time.Minute)
		require.Equal(f, want, errorsOf(stele.JobWaiting))
		require.NoError(f, f.q.Replay(f.ctx, stele.FromStart()))
		require.Equal(f, []string{"", ""}, errorsOf(stele.JobWaiting))
	})
}
