package kv

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/health/problem"
)

const (
	// slowRun is the time of a function's own above which it could never get a turn.
	slowRun = kvstate.MaxPatience / 2
	// From slowLossesToReport on, a call lists a problem and backs off. At maxSlowLosses, it fails.
	slowLossesToReport = 3
	maxSlowLosses      = 20
	// The pauses of a slow function grow between these bounds. They spread dozens of such functions on one key
	// far enough for each to win.
	firstSlowPause = 2 * time.Second
	maxSlowPause   = 30 * time.Second
	// longLosing is for how long a quick function loses before that is a problem. Turns do not help it against
	// plain writes.
	longLosing = time.Minute
)

// A loss describes a run of a transaction's function that has to be repeated.
type loss struct {
	outdatedRead
	ownTime time.Duration // of the function, without the store's reads

	// These fields are zero if the function has failed or has added no op.
	atCommit bool
	took     time.Duration // the run and its commit, without the waits for turns
	writes   bool          // the transaction changes what was outdated
}

// repeats counts the losses of one call of Transact.
type repeats struct {
	first     time.Time
	all, slow int
	pause     backoff.Request
}

// noteLoss returns how long to pause before the next attempt, or an error if there is to be none.
func (c *transactCall) noteLoss(l loss) (pause time.Duration, _ error) {
	r := &c.repeats
	if r.all++; r.all == 1 {
		r.first = time.Now()
	}
	slow := l.ownTime > slowRun
	if slow {
		r.slow++
	}

	backsOff := slow && r.slow >= slowLossesToReport
	if backsOff || time.Since(r.first) >= longLosing {
		c.store.handle.NoteProblem(problem.TransactionRepeating, l.describe(r.all))
	}
	inLine := l.atCommit && c.turn.noteConflict(l.took, l.writes)

	// Without a turn, equal pauses would make the same callers collide again.
	switch {
	case r.slow >= maxSlowLosses:
		return 0, ErrContended
	case backsOff:
		c.turn.leave()
		return rand.N(backoff.Nth(r.slow-slowLossesToReport, firstSlowPause, maxSlowPause)), nil
	case inLine:
		return pauseInLine, nil
	case c.snapshot.keys != nil && r.all == 1:
		return 0, nil // no writer can disturb a run that reads only the snapshot
	}
	return rand.N(r.pause.Next()), nil
}

// describe returns the detail of the problem.
func (l loss) describe(runs int) string {
	what := fmt.Sprintf("the key %.200q", l.key)
	if l.isRange {
		what = fmt.Sprintf("the listed keys from %q on", strings.TrimSuffix(l.key, "\x00"))
	}
	return fmt.Sprintf("run %d of the function took %v, and conflicted on %s", runs, l.ownTime.Round(time.Millisecond), what)
}

// A stopwatch adds up the time during which at least one of several concurrent activities runs.
type stopwatch struct {
	running int
	since   time.Time // of the last change
	total   time.Duration
}

// add accounts for activities that begin, or that end if n is negative.
func (w *stopwatch) add(n int) {
	now := time.Now()
	if w.running > 0 {
		w.total += now.Sub(w.since)
	}
	w.running += n
	w.since = now
}

func (w *stopwatch) stopAll() {
	if w.running > 0 {
		w.add(-w.running)
	}
}
