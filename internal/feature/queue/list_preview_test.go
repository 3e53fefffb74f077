package queue_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/topictest"
)

// farAway is a round trip that dwarfs those of the simulated network.
const farAway = 100 * time.Millisecond

// withJobsEverywhere runs test on a distant client, with the same records in each of a number of partitions.
func withJobsEverywhere(t *testing.T, partitions uint32, records []stele.Record, test func(*fixture, *tap)) {
	withNode(t, stele.TopicConfig{Partitions: partitions}, withLetters, func(f *fixture, c *topictest.Cluster) {
		for p := range partitions {
			f.produce(p, records...)
		}
		client, tap := f.onClient(c)
		tap.delay.Store(int64(farAway))
		test(client, tap)
	})
}

func requireInOrder(f *fixture, jobs []stele.QueueJob, partitions, each int) {
	f.Helper()
	require.Len(f, jobs, partitions*each)
	for i, job := range jobs {
		require.Equal(f, [2]int{i / each, i % each}, [2]int{int(job.Partition), int(job.Offset)})
	}
}

func TestJobsAsksThePartitionsConcurrently(t *testing.T) {
	withJobsEverywhere(t, 100, numbered(0, 2), func(f *fixture, tap *tap) {
		began := time.Now()
		requireInOrder(f, collect(f, f.q.Jobs(f.ctx, stele.JobWaiting)), 100, 2)
		require.EqualValues(f, 100, tap.calls.Swap(0))
		require.EqualValues(f, 5, time.Since(began)/farAway, "1, 8, 32, 32 and 27 partitions")

		for range f.q.Jobs(f.ctx, stele.JobWaiting) {
			break
		}
		require.EqualValues(f, 1, tap.calls.Load(), "the first job needs only the first partition")
	})
}

func TestJobsReadsNoLargeJobsAhead(t *testing.T) {
	const size = 100 << 10
	withJobsEverywhere(t, 9, []stele.Record{{}, {Value: make([]byte, size)}, {}}, func(f *fixture, tap *tap) {
		for job, err := range f.q.Jobs(f.ctx, stele.JobWaiting) {
			require.NoError(f, err)
			if job.Partition == 1 {
				time.Sleep(time.Second) // for the other previews
				break
			}
		}
		require.Less(f, tap.bytes.Load(), int64(2*size))

		requireInOrder(f, collect(f, f.q.Jobs(f.ctx, stele.JobWaiting)), 9, 3)
	})
}

func TestJobsAsksAgainAfterALostPreview(t *testing.T) {
	withJobsEverywhere(t, 4, numbered(0, 1), func(f *fixture, tap *tap) {
		var jobs []stele.QueueJob
		for job, err := range f.q.Jobs(f.ctx, stele.JobWaiting) {
			require.NoError(f, err)
			if jobs = append(jobs, job); len(jobs) == 1 {
				tap.hold()
			}
		}
		requireInOrder(f, jobs, 4, 1)
	})
}

func TestJobsOfATopicThatIsDeletedMeanwhileEndWithAnError(t *testing.T) {
	withJobsEverywhere(t, 4, numbered(0, 1), func(f *fixture, _ *tap) {
		var last error
		for _, last = range f.q.Jobs(f.ctx, stele.JobWaiting) {
			if last == nil {
				require.NoError(f, f.node.DeleteTopic(f.ctx, "tasks"))
			}
		}
		require.ErrorIs(f, last, stele.ErrTopicDeleted)
	})
}

func TestDeadLettersAsksThePartitionsConcurrently(t *testing.T) {
	const partitions = 20
	withJobsEverywhere(t, partitions, feature.Words("a"), func(f *fixture, tap *tap) {
		for range partitions {
			require.NoError(f, f.q.Reject(f.ctx, f.receive(1)...))
		}
		f.drained()

		// Both listings pay for opening the letters, and the first letter also for one partition.
		began := time.Now()
		for range f.q.DeadLetters(f.ctx, stele.FromStart()) {
			break
		}
		first := time.Since(began)

		began = time.Now()
		require.Len(f, collect(f, f.q.DeadLetters(f.ctx, stele.FromStart())), partitions)
		require.Equal(f, 2*farAway, (time.Since(began) - first).Round(farAway), "a second partition, and then all")
	})
}
