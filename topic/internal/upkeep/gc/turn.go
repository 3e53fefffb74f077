package gc

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/backoff"
)

// turns holds the retry state of refused removals.
type turns map[Garbage]*turn

// turn is the retry state of one removal.
type turn struct {
	reported string        // the reason last reported
	at       time.Time     // the last failed attempt, or zero
	pause    time.Duration // backoff after at; 0 unless the failure was specific to this removal
}

func (t turns) of(what Garbage) *turn {
	if t[what] == nil {
		t[what] = &turn{}
	}
	return t[what]
}

// keep forgets the candidates for removal that are not in all, and returns them.
func (t turns) keep(all []Garbage) (gone []Garbage) {
	here := make(map[Garbage]bool, len(all))
	for _, what := range all {
		here[what] = true
	}
	for what := range t {
		if !here[what] {
			delete(t, what)
			gone = append(gone, what)
		}
	}
	return gone
}

// due returns the removals to try now: new ones first, then the least recently tried. news means
// that the metadata has changed, which restarts all backoffs.
func (t turns) due(all []Garbage, now time.Time, news bool) (due []Garbage) {
	last := map[Garbage]time.Time{}
	for _, what := range all {
		if turn := t[what]; turn != nil {
			if news {
				turn.pause = min(turn.pause, firstSweepWait)
			}
			if now.Before(turn.at.Add(turn.pause)) {
				continue
			}
			last[what] = turn.at
		}
		due = append(due, what)
	}
	slices.SortStableFunc(due, func(a, b Garbage) int { return last[a].Compare(last[b]) })
	return due
}

// refused records a failed attempt. own means that the failure was specific to this removal.
func (t turns) refused(what Garbage, now time.Time, own bool) {
	turn := t.of(what)
	turn.at = now
	if own {
		turn.pause = backoff.Next(turn.pause, firstSweepWait, lastSweepWait)
	}
}

// next returns the time until the next backoff ends, and whether there is one.
func (t turns) next(now time.Time) (wait time.Duration, any bool) {
	for _, turn := range t {
		if turn.pause == 0 {
			continue
		}
		if left := max(turn.at.Add(turn.pause).Sub(now), time.Millisecond); !any || left < wait {
			wait = left
			any = true
		}
	}
	return wait, any
}
