package bank

import (
	"math/rand/v2"
	"sync"
	"time"

	"github.com/stelelog/stele/topic/kv"
)

// An Outcome is what the caller knows about a transfer.
type Outcome string

// The outcomes.
const (
	Acknowledged Outcome = "acknowledged"
	Unknown      Outcome = "unknown"
	Failed       Outcome = "failed"
)

// A History records transfers outside the nodes. It is safe for concurrent use, and its zero value is empty.
type History struct {
	mu       sync.Mutex
	attempts []*Attempt
}

// An Attempt is a transfer with its result.
type Attempt struct {
	Transfer
	outcome      Outcome
	revision     kv.Revision // if it is acknowledged
	began, ended time.Time
}

// Begin draws a transfer with a new ID, and records it with an unknown outcome.
func (h *History) Begin(rng *rand.Rand, id string) *Attempt {
	t := Transfer{ID: id, From: rng.IntN(accounts), To: rng.IntN(accounts), Amount: 1 + rng.IntN(1000)}
	if rng.IntN(3) > 0 {
		// The short ones become due while they are canceled.
		longest := [...]time.Duration{30 * time.Millisecond, time.Second, 8 * time.Second, 8 * time.Second}[rng.IntN(4)]
		t.Timer = time.Millisecond + time.Duration(rng.Int64N(int64(longest)))
	}

	h.mu.Lock()
	defer h.mu.Unlock()

	// The other transfer may have no timer, or may commit later or never.
	if n := len(h.attempts); n > 0 && rng.IntN(2) == 0 {
		t.Cancels = h.attempts[n-1-rng.IntN(min(n, 8))].ID
	}

	a := &Attempt{Transfer: t, outcome: Unknown, began: time.Now()}
	h.attempts = append(h.attempts, a)
	return a
}

// End records the result of an attempt.
func (h *History) End(a *Attempt, outcome Outcome, revision kv.Revision) {
	h.mu.Lock()
	defer h.mu.Unlock()
	a.outcome = outcome
	a.revision = revision
	a.ended = time.Now()
}

// Count returns the number of attempts with an outcome.
func (h *History) Count(outcome Outcome) (n int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, a := range h.attempts {
		if a.outcome == outcome {
			n++
		}
	}
	return n
}

// Until returns the history of a backup that must have the transfers acknowledged before a time, and may have later ones.
func (h *History) Until(complete time.Time) *History {
	h.mu.Lock()
	defer h.mu.Unlock()

	earlier := new(History)
	for _, a := range h.attempts {
		a := *a
		if a.outcome == Acknowledged && !a.ended.Before(complete) {
			a.outcome = Unknown
		}
		earlier.attempts = append(earlier.attempts, &a)
	}
	return earlier
}
