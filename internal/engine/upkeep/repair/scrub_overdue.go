package repair

import (
	"fmt"
	"math"
	"time"

	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/storage"
)

// The age of a round does not show that anything is wrong: a node with much data needs several intervals, and
// the node may have been switched off. A round is overdue only if it is old and also gets no nearer to its
// end, because a log grows faster than it is read or because a read hangs. Restarts can keep such a round
// from ever ending, since a resumed turn runs to the log's new end.

const (
	// overdueIntervals is the least age of an overdue round, in intervals.
	overdueIntervals = 2
	// minStall keeps a short interval from turning a burst of writes into a problem.
	minStall = 5 * time.Minute
)

// overdueAfter returns how long a round of the given age may go on without getting nearer to its end.
// Half an interval is short enough to pass between daily restarts.
func overdueAfter(age, interval time.Duration) time.Duration {
	return max(overdueIntervals*interval-age, interval/2, minStall)
}

// A turn is the verification of one log in a round.
type turn struct {
	until   storage.Index // the log's last entry when the turn began
	nearest storage.Index // the fewest entries that have been left to the log's current end
	stalled string        // the detail of the problem, should the round become overdue in this turn
}

func beginTurn(r *local.Replica) turn {
	log := fmt.Sprintf("partition %d of %s", r.Partition, r.Name)
	if r.IsMetadata() {
		log = "the metadata log"
	}

	return turn{
		until:   r.Group.Log().Position().LastIndex,
		nearest: math.MaxUint64,
		stalled: log + " is written faster than it is verified, or its reads hang",
	}
}

// noteDistance postpones the problem if the verifier is nearer to the log's end than ever in this turn.
func (s *scrubber) noteDistance() {
	end := s.r.Group.Log().Position().LastIndex + 1
	if left := end - min(s.v.Next(), end); left < s.turn.nearest {
		s.turn.nearest = left
		s.postponeOverdue()
	}
}

// postponeOverdue sets the time at which the round is listed as a problem, even if the scrubber then hangs.
func (s *scrubber) postponeOverdue() {
	age := s.Env.Clock.Now().Sub(s.began)
	s.overdue.Set(problem.Subject{Node: s.Env.Problems.Node()}, problem.Progress{
		Deadline: time.Now().Add(overdueAfter(age, s.every)),
		Error:    s.turn.stalled,
	})
}
