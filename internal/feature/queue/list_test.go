package queue_test

import (
	"iter"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/topictest"
)

func collect[T any](f *fixture, seq iter.Seq2[T, error]) (all []T) {
	f.Helper()
	for v, err := range seq {
		require.NoError(f, err)
		all = append(all, v)
	}
	return all
}

func TestJobsListsEveryStateWithoutLeasing(t *testing.T) {
	withNode(t, stele.TopicConfig{Partitions: 2, Retention: sizeLimit}, stele.QueueConfig{Visibility: time.Hour, DeadLetter: "dead", DeleteFinished: true}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, numbered(0, 300)...)
		m := f.receive(300)
		require.NoError(f, f.q.Nack(f.ctx, 24*time.Hour, m[:290]...)) // these move to disk
		require.NoError(f, f.q.Ack(f.ctx, m[290:296]...))
		retry := time.Now().Add(24 * time.Hour)
		time.Sleep(3 * time.Minute)
		require.NoError(f, f.node.DeleteRecords(f.ctx, stele.TopicPartition{Topic: "tasks"}, 290)) // refused unless they have moved
		require.NoError(f, f.q.Nack(f.ctx, 50*time.Second, m[296]))
		require.NoError(f, f.node.DeleteTopic(f.ctx, "dead")) // so that the failure stays
		require.NoError(f, f.q.Reject(f.ctx, m[297]))
		f.produce(1, numbered(300, 200)...)

		before := f.status()
		for state, want := range map[stele.JobState][]stele.Record{
			stele.JobWaiting: numbered(300, 200), stele.JobLeased: numbered(298, 2),
			stele.JobDelayed: append(numbered(296, 1), numbered(0, 290)...), stele.JobFailed: numbered(297, 1),
		} {
			jobs := collect(f, f.q.Jobs(f.ctx, state))
			require.Len(f, jobs, len(want), state)
			for i, job := range jobs {
				require.Equal(f, string(want[i].Value), string(job.Value), state)
				require.Equal(f, state == stele.JobWaiting, job.Attempts == 0 && job.Partition == 1, state)
				require.Equal(f, state == stele.JobWaiting || state == stele.JobFailed, job.Until.IsZero(), state)
			}
		}
		require.WithinDuration(f, retry, collect(f, f.q.Jobs(f.ctx, stele.JobDelayed))[1].Until, 5*time.Second)
		after := f.status()
		after.OldestAge = before.OldestAge
		require.Equal(f, before, after)

		var failure error
		for _, failure = range f.q.Jobs(f.ctx, "lost") {
		}
		require.ErrorAs(f, failure, new(*stele.InvalidError))
	})
}
