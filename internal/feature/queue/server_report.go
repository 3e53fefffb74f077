package queue

import (
	"slices"
	"strings"
	"sync"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/health/status"
)

// outcomes counts the failures that workers have reported in a server's term. The state keeps neither their
// errors nor the attempts of jobs that have left it. It is safe for concurrent use.
type outcomes struct {
	mu      sync.Mutex // taken inside view
	byQueue map[queuestate.Token]outcome
}

type outcome struct {
	failures, timeouts uint64
	cause              string // of the last failure
	acked              uint64 // the queue's total at that time
}

// countFailure accounts for a committed operation, if it says that a job has failed.
func (s *server) countFailure(op *queuestate.Op, verdicts []byte) {
	failed := op.Kind == queuestate.Nack || op.Kind == queuestate.Reject || op.Kind == queuestate.GiveUp
	if !failed || !slices.Contains(verdicts, queuestate.Valid) {
		return
	}

	s.view(func(st *queuestate.State) {
		q, err := st.Queue(op.Queue)
		if err != nil {
			return // the same command deleted it
		}

		s.outcomes.mu.Lock()
		defer s.outcomes.mu.Unlock()
		o := s.outcomes.byQueue[q.ID]
		o.failures++
		o.cause = op.Cause
		o.acked = q.Acked
		if strings.HasPrefix(op.Cause, timedOut) {
			o.timeouts++
		}
		s.outcomes.byQueue[q.ID] = o
	})
}

// Report implements status.Reporter.
func (s *server) Report(l *status.Leader) {
	s.view(func(st *queuestate.State) {
		s.outcomes.mu.Lock()
		defer s.outcomes.mu.Unlock()

		for id := range s.outcomes.byQueue {
			if _, err := st.Queue(id); err != nil {
				delete(s.outcomes.byQueue, id)
			}
		}

		for _, q := range st.Queues {
			c := q.Counts(l.End)
			retries, lastLease := q.Deliveries()
			o := s.outcomes.byQueue[q.ID]
			if o.acked != q.Acked {
				o.cause = "" // it does not explain failures after a success
			}

			l.Queues = append(l.Queues, status.Queue{
				Name:         q.Name,
				Depth:        c.Depth,
				Leased:       c.Leased,
				Delayed:      c.Delayed,
				Acked:        q.Acked,
				DeadLettered: q.DeadLettered,
				Paused:       q.Paused,
				Letters:      s.counts.last(letterKey{q.ID, q.DeadLetter}),
				Ready:        s.leasable(q, l.End, nil) > 0,
				Canceled:     q.Canceled,
				Retries:      retries,
				Postponed:    q.OnDisk(),
				LastLease:    lastLease,
				Failures:     o.failures,
				Timeouts:     o.timeouts,
				Error:        o.cause,

				DeleteFinished: q.DeleteFinished,
			})
		}
	})
}
