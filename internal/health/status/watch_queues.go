package status

import (
	"cmp"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/feature/schedule/recurring"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/metastore"
)

// leastFailures is how many surveys must find new failures, without a success between them.
const leastFailures = 5

// A queueSum is what all partitions say of a queue.
type queueSum struct {
	Queue
	partitions int    // that have reported it
	waiting    uint32 // the first partition with jobs that are ready
	leader     string // of that partition
}

func (s *queueSum) add(q Queue, partition uint32, leader string) {
	if q.Ready && !s.Ready {
		s.Ready = true
		s.waiting = partition
		s.leader = leader
	}

	s.partitions++
	s.Paused = s.Paused || q.Paused
	s.Leased += q.Leased
	s.Delayed += q.Delayed
	s.Acked += q.Acked
	s.Canceled += q.Canceled
	s.DeadLettered += q.DeadLettered
	s.LastLease += q.LastLease
	s.Retries += q.Retries
	s.Postponed += q.Postponed
	s.Failures += q.Failures
	s.Timeouts += q.Timeouts
	s.Error = cmp.Or(s.Error, q.Error)
}

func (p *pass) observeQueues(t *metastore.Topic) {
	sums := map[string]queueSum{}
	for _, place := range t.Partitions {
		partition := p.partitions[place.Group]
		if !partition.Known() {
			return
		}
		for _, q := range partition.Report.Queues {
			sum := sums[q.Name]
			sum.add(q, place.Index, partition.Leader)
			sums[q.Name] = sum
		}
	}

	for name, sum := range sums {
		if sum.partitions < len(t.Partitions) {
			continue // the workers may be busy in a partition whose leader is starting
		}

		h, continued := p.recall(Taker{Topic: t.Incarnation, Queue: name}, int64(sum.Acked+sum.Canceled))
		if !continued {
			h.Queue = sum.Queue
		}
		h.followQueue(sum.Queue, p.now)
		p.remember(h)
		p.judgeQueue(problem.Subject{Topic: t.Name, Queue: name}, &sum, h.Progress)
	}
}

// followQueue accounts for the counts of a queue that has finished no job since the last ones.
func (h *History) followQueue(q Queue, now time.Time) {
	last := h.Queue
	h.Queue = q
	h.Queue.Error = "" // Progress has it
	if q.Paused {
		h.Progress = problem.Progress{}
		return
	}

	failed := q.Failures > last.Failures || q.Retries > last.Retries || q.DeadLettered > last.DeadLettered
	if failed {
		h.Progress.Fail(now, cmp.Or(q.Error, h.Progress.Error, "jobs return without an error, as when their workers crash or lose their leases"))
	}

	timedOut := q.Timeouts > last.Timeouts
	busy := q.Ready || q.Leased > 0
	switch {
	case timedOut && h.Progress.Deadline.IsZero():
		h.Progress.Deadline = now
	case !timedOut && !busy: // one timeout says nothing once the workers are idle
		h.Progress.Deadline = time.Time{}
	}

	attended := failed || q.Leased > 0 || q.LastLease > last.LastLease || q.Delayed > last.Delayed
	h.setDue(q.Ready && !attended, now)
}

func (p *pass) judgeQueue(s problem.Subject, q *queueSum, facts problem.Progress) {
	absent := problem.Rule{Absent: problem.JobsWaiting}
	failing := problem.Rule{Hung: problem.JobsTimingOut, Failing: problem.JobsFailing, Failures: leastFailures}
	if q.Retries == 0 && q.Postponed == 0 {
		failing.Lapse = problem.JobsFailing.After // the failed jobs are gone, and no more may come
	}
	if _, ok := recurring.JobOfQueue(s.Topic, s.Queue); ok {
		absent.Absent = problem.RecurringJobsWaiting
	}
	if p.named[s] { // not all recurring jobs are: some keep no runs, and a crash stores none
		failing = problem.Rule{}
	}

	// Workers that hang are not absent, and their queue must not be deleted.
	if !facts.Due.IsZero() && !p.hung[s] {
		at := s
		at.Node = q.leader
		waiting := facts
		waiting.Error = fmt.Sprintf("jobs are waiting in partition %d, and no worker holds any", q.waiting)
		if p.judge(absent, at, waiting) {
			return
		}
	}
	p.judge(failing, s, facts)
}
