package txn

import (
	"sync"
	"time"
)

const (
	minShareWait = 5 * time.Millisecond
	maxShareWait = 50 * time.Millisecond
)

// A shareWait decides how long transactions wait for the previous commit, so that they share the next.
//
// A commit that does not wait goes to another coordinator, which delivers on its own. That saves time on
// a slow network, but makes a busy node busier still. The durations of commits vary in the second case
// and hardly in the first, so the wait grows with that variation.
//
// The zero value is ready to use, and it is safe for concurrent use.
type shareWait struct {
	mu        sync.Mutex
	last      time.Duration
	variation time.Duration // about the sum of the last eight differences between successive commits
}

// observe accounts for the duration of a commit.
func (w *shareWait) observe(took time.Duration) {
	if took > maxShareWait {
		return // a slow coordinator must not make the callers wait longer for it
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	if w.last > 0 {
		w.variation += min((took-w.last).Abs(), 2*minShareWait) - w.variation/8 // one stall is not load
	}
	w.last = took
}

func (w *shareWait) limit() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return min(minShareWait+w.variation, maxShareWait)
}
