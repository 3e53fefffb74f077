package queue

import (
	"github.com/stelelog/stele/internal/status"
	"github.com/stelelog/stele/topic/internal/machine/queuestate"
)

// Report implements status.Reporter.
func (s *server) Report(l *status.Leader) {
	s.view(func(st *queuestate.State) {
		for _, q := range st.Queues {
			c := q.Counts(l.End)
			l.Queues = append(l.Queues, status.Queue{
				Name:         q.Name,
				Depth:        c.Depth,
				Leased:       c.Leased,
				Delayed:      c.Delayed,
				Acked:        q.Acked,
				DeadLettered: q.DeadLettered,
				Paused:       q.Paused,
				Letters:      s.counts.last(q.ID),
			})
		}
	})
}
