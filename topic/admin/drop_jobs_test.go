package admin_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// withBacklog runs a test with the queue q of the topic t, which has 100 jobs in several segments.
func withBacklog(t *testing.T, test func(*host, *stele.Queue)) {
	virtual.Test(t, func(t *testing.T) {
		h := newHost(t, 1, func(cfg *stele.Config) { cfg.SegmentBytes = 64 << 10 })
		h.Create("t", stele.TopicConfig{})
		q, err := h.Node(0).CreateQueue(h.Ctx, "t", "q", stele.QueueConfig{Visibility: time.Hour})
		require.NoError(h, err)

		for range 100 {
			h.Write("t", 0, stele.Record{Value: make([]byte, 4<<10)})
		}
		test(h, q)
	})
}

// lease returns the next n jobs of a queue.
func (h *host) lease(q *stele.Queue, n int) (all []stele.QueueMessage) {
	for len(all) < n {
		jobs, err := q.Receive(h.Ctx, n-len(all))
		require.NoError(h, err)
		all = append(all, jobs...)
	}
	return all
}

func (h *host) depth(q *stele.Queue) int64 {
	status, err := q.Status(h.Ctx)
	require.NoError(h, err)
	return status.Depth
}

// needsDropJobs checks that a request is refused with a text, and succeeds with drop-jobs.
func (h *host) needsDropJobs(request, text string) {
	h.Helper()
	h.refusesToDrop(request, text)

	route, body, _ := strings.Cut(request, " {")
	if body != "" {
		body = " {" + body
	}
	h.succeeds(route + "&drop-jobs=true" + body)
}

func (h *host) refusesToDrop(request, text string) {
	h.Helper()
	status, body := h.do(request, bearer)
	require.Equal(h, 409, status, "%s: %s", request, body)
	require.Contains(h, body, text)
	require.Regexp(h, `-drop-jobs.*"outcome":"refused","code":"unfinished_jobs"`, body)
}

func (h *host) succeeds(request string) {
	h.Helper()
	status, body := h.do(request, bearer)
	require.Less(h, status, 300, "%s: %s", request, body)
}

// removals are the requests that drop the backlog of withBacklog. Each has a query.
var removals = map[string]string{
	"configure":     "PATCH /topics/t/settings?keep-bytes=100KB",
	"retain":        `PUT /topics/t/retention?timeout=10s {"keep_bytes":100000}`,
	"delete":        "DELETE /topics/t?grace=0",
	"delete, later": "DELETE /topics/t?grace=1h",
	"queue delete":  "DELETE /topics/t/queues/q?timeout=10s",
	"queue replay":  "POST /topics/t/queues/q/replay?from=end",
}

func TestDroppingUnfinishedJobsNeedsAFlag(t *testing.T) {
	for name, request := range removals {
		t.Run(name, func(t *testing.T) {
			withBacklog(t, func(h *host, q *stele.Queue) {
				require.NoError(h, q.Ack(h.Ctx, h.lease(q, 10)...))
				h.refusesToDrop(request, "unfinished jobs")
				time.Sleep(20 * time.Second)
				require.EqualValues(h, 90, h.depth(q))

				preview := new(h.dryRun(request, "-drop-jobs")).Text("stele")
				h.needsDropJobs(request, "unfinished jobs")
				time.Sleep(20 * time.Second)

				left, _ := q.Status(h.Ctx) // a queue that is gone has no jobs
				require.Less(h, left.Depth, int64(90))
				require.Regexp(h, fmt.Sprintf(`unfinished jobs \w+: %d\n`, 90-left.Depth), preview)
			})
		})
	}
}

func TestRemovingOnlyFinishedJobsNeedsNoFlag(t *testing.T) {
	for name, request := range removals {
		t.Run(name, func(t *testing.T) {
			withBacklog(t, func(h *host, q *stele.Queue) {
				require.NoError(h, q.Ack(h.Ctx, h.lease(q, 100)...))
				require.NotContains(h, new(h.dryRun(request)).Text("stele"), "-drop-jobs")
				h.succeeds(request)
			})
		})
	}
}

func TestChangesThatSpareABacklogNeedNoFlag(t *testing.T) {
	withBacklog(t, func(h *host, q *stele.Queue) {
		require.NoError(h, q.Ack(h.Ctx, h.lease(q, 95)...))
		h.succeeds("POST /topics/t/queues/q/replay?from=90")
		h.succeeds("PATCH /topics/t/settings?keep-bytes=100KB")
		h.succeeds("PATCH /topics/t/settings?keep-age=1s")

		time.Sleep(20 * time.Second)
		require.Positive(h, h.Replica("t").Start)
		require.EqualValues(h, 10, h.depth(q))
	})
}

func TestOneOldJobAmongFinishedOnesNeedsTheFlag(t *testing.T) {
	withBacklog(t, func(h *host, q *stele.Queue) {
		require.NoError(h, q.Ack(h.Ctx, h.lease(q, 100)[1:]...))
		h.refusesToDrop("PATCH /topics/t/settings?keep-bytes=100KB", "drop 1 unfinished job;")
		h.refusesToDrop("POST /topics/t/queues/q/replay?from=50", "drop 1 unfinished job;")
	})
}

// A postponed job has a copy of its record, so only a replay that begins after the partition's start drops it.
func TestAPostponedJobNeedsTheFlagOnlyIfItGoes(t *testing.T) {
	withBacklog(t, func(h *host, q *stele.Queue) {
		jobs := h.lease(q, 100)
		require.NoError(h, q.Snooze(h.Ctx, 24*time.Hour, jobs[0]))
		require.NoError(h, q.Ack(h.Ctx, jobs[1:]...))
		h.succeeds("PATCH /topics/t/settings?keep-age=1s&keep-bytes=1GB")
		h.Allow(time.Hour)
		h.Until("the job has left the log", func() bool { return h.Replica("t").Start == 100 })

		h.Write("t", 0, feature.Words("a b")...)
		h.succeeds("PATCH /topics/t/settings?keep-age=0&keep-bytes=1")
		require.NoError(h, q.Ack(h.Ctx, h.lease(q, 2)...))
		h.refusesToDrop("POST /topics/t/queues/q/replay?from=101", "drop 1 unfinished job;")
		h.succeeds("POST /topics/t/queues/q/replay?from=start")
		require.EqualValues(h, 3, h.depth(q))
	})
}

func TestJobsThatCannotBeCountedNeedTheFlag(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := newHost(t, 3)
		for _, topic := range []string{"jobs", "plain"} {
			h.Create(topic, stele.TopicConfig{Partitions: 3, Replicas: 1})
		}
		h.OK(h.Node(0).CreateQueue(h.Ctx, "jobs", "q", stele.QueueConfig{}))

		// The first partition has the queue's definition, and the first node serves the requests.
		down := 1
		if h.Leader("jobs", 0) == down {
			down = 2
		}
		h.Kill(down)
		time.Sleep(10 * time.Second)

		h.refusesToDrop("DELETE /topics/jobs/queues/q", "could not be counted")
		h.refusesToDrop("DELETE /topics/jobs?grace=1h", "could not be counted")
		h.refusesToDrop("PATCH /topics/jobs/settings?keep-bytes=1MB", "could not be counted")
		h.refusesToDrop("PATCH /topics/jobs/settings?keep-bytes=1MB&keep-age=1h", "could not be counted")
		h.succeeds("PATCH /topics/jobs/settings?keep-age=1h")

		for _, request := range []string{"DELETE /topics/jobs?grace=1h&drop-jobs=true", "DELETE /topics/plain?grace=1h"} {
			_, body := h.do(request, bearer)
			require.Contains(h, body, "continues in the background")
		}
	})
}

func TestALeaderThatDoesNotAnswerIsNotTakenToHaveNoQueues(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		h := newHost(t, 3)
		var topic string
		for i := 0; topic == "" || h.Leader(topic, 0) == 0; i++ { // the first node serves the requests
			topic = fmt.Sprint("t", i)
			h.Create(topic, stele.TopicConfig{Replicas: 1})
		}
		h.OK(h.Node(0).CreateQueue(h.Ctx, topic, "q", stele.QueueConfig{}))
		h.Write(topic, 0, feature.Words("a")...)
		h.Kill(h.Leader(topic, 0))

		deletion := "DELETE /topics/" + topic + "?grace=0"
		for _, request := range []string{deletion + "&timeout=3s", deletion, "PATCH /topics/" + topic + "/settings?keep-bytes=1GB"} {
			h.refusesToDrop(request, "if there are any, could not be counted; try again")
		}

		_, body := h.do(deletion+"&drop-jobs=true", bearer)
		require.Contains(h, body, "continues in the background")
	})
}

func TestDeletingTheTopicOfPostponedJobsNeedsTheFlagWhileItHasAny(t *testing.T) {
	withBacklog(t, func(h *host, q *stele.Queue) {
		owner, err := h.Node(0).DescribeTopic(h.Ctx, "t")
		require.NoError(h, err)
		deletion := "DELETE /topics/" + reserved.HiddenPart(owner.Incarnation) + "?grace=0"

		jobs := h.lease(q, 100)
		require.NoError(h, q.Snooze(h.Ctx, 24*time.Hour, jobs[0]))
		require.NoError(h, q.Ack(h.Ctx, jobs[1:]...))
		h.succeeds("PATCH /topics/t/settings?keep-age=1s")
		h.Allow(time.Hour)
		h.Until("the job has left the log", func() bool { return h.Replica("t").Start == 100 })
		h.Write("t", 0, feature.Words("stays")...)
		h.refusesToDrop(deletion, "drop 1 unfinished job;")

		h.OK(q.Cancel(h.Ctx, 0, 0))
		time.Sleep(5 * time.Second)
		h.succeeds(deletion)
	})
}
