package queue_test

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/topictest"
)

// sizeLimit is never reached. With it, a queue postpones even the jobs that hold back no finished records.
var sizeLimit = stele.Retention{Bytes: 1 << 40}

func TestJobsArePostponedOnlyIfThatFreesEnough(t *testing.T) {
	for name, tc := range map[string]struct {
		jobs      string // x is delayed, and . is finished
		keep      stele.Retention
		idleQueue bool
		start     stele.Offset // of the log afterwards
	}{
		"all fail":                   {jobs: "xxxx"},
		"most fail":                  {jobs: "xxx.."},
		"half fail":                  {jobs: "xx..", start: 4},
		"one fails before an outage": {jobs: "x.....xxx", start: 6},
		"another queue needs them":   {jobs: "x...", idleQueue: true},
		"too young":                  {jobs: "xx", keep: stele.Retention{Age: time.Hour}},
		"old enough":                 {jobs: "xx", keep: stele.Retention{Age: 5 * time.Second}, start: 2},
		"a limit could remove them":  {jobs: "xx", keep: sizeLimit, start: 2},
	} {
		t.Run(name, func(t *testing.T) {
			withNode(t, stele.TopicConfig{Retention: tc.keep}, stele.QueueConfig{DeleteFinished: true}, func(f *fixture, _ *topictest.Cluster) {
				if tc.idleQueue {
					f.ok(f.node.CreateQueue(f.ctx, "tasks", "idle", stele.QueueConfig{}))
				}
				f.produce(0, numbered(0, len(tc.jobs))...)
				for i, job := range f.receive(len(tc.jobs)) {
					if tc.jobs[i] == 'x' {
						require.NoError(f, f.q.Nack(f.ctx, time.Hour, job))
					} else {
						require.NoError(f, f.q.Ack(f.ctx, job))
					}
				}

				time.Sleep(30 * time.Second)
				require.Equal(f, tc.start, f.Replica("tasks").Start)
				require.Equal(f, tc.start > 0, errOf(f.node.DescribeTopic(f.ctx, f.store())) == nil, "there is a store")
			})
		})
	}
}

// The last job holds back no finished record, but the copies of the postponed ones pile up behind it.
func TestCopiesOfRetriedJobsLeaveTheLog(t *testing.T) {
	longtest.Skip(t)
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{DeleteFinished: true}, func(f *fixture, _ *topictest.Cluster) {
		const n = 40
		f.produce(0, slices.Repeat([]stele.Record{{Value: make([]byte, 250<<10)}}, n)...)
		f.postpone(n, 65*time.Second)
		f.produce(0, numbered(n, n)...)
		f.finish(n)
		f.produce(0, numbered(2*n, 1)...)
		f.postpone(1, time.Hour)
		f.awaitStart(2 * n)

		for range 12 {
			f.postpone(n, 20*time.Second)
			require.Less(f, f.Replica("tasks").LogBytes, int64(48<<20), "32 MiB, a round and the last segment")
		}
		require.EqualValues(f, n+1, f.status().Depth)
	})
}
