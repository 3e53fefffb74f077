package gc

import (
	"slices"
	"time"

	"github.com/stelelog/stele/internal/backoff"
)

// retries holds the retry state of refused removals.
type retries map[Garbage]*retry

// retry is the retry state of one removal.
type retry struct {
	reported string        // the reason last reported
	at       time.Time     // the last failed attempt, or zero
	pause    time.Duration // backoff after at; 0 unless the failure was specific to this removal
}

func (t retries) of(what Garbage) *retry {
	if t[what] == nil {
		t[what] = &retry{}
	}
	return t[what]
}

// keep forgets the candidates for removal that are not in all, and returns them.
func (t retries) keep(all []Garbage) (gone []Garbage) {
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
func (t retries) due(all []Garbage, now time.Time, news bool) (due []Garbage) {
	last := map[Garbage]time.Time{}
	for _, what := range all {
		if retry := t[what]; retry != nil {
			if news {
				retry.pause = min(retry.pause, firstSweepWait)
			}
			if now.Before(retry.at.Add(retry.pause)) {
				continue
			}
			last[what] = retry.at
		}
		due = append(due, what)
	}
	slices.SortStableFunc(due, func(a, b Garbage) int { return last[a].Compare(last[b]) })
	return due
}

// refused records a failed attempt. own means that the failure was specific to this removal.
func (t retries) refused(what Garbage, now time.Time, own bool) {
	retry := t.of(what)
	retry.at = now
	if own {
		retry.pause = backoff.Next(retry.pause, firstSweepWait, lastSweepWait)
	}
}

// next returns the time until the next backoff ends, and whether there is one.
func (t retries) next(now time.Time) (wait time.Duration, any bool) {
	for _, retry := range t {
		if retry.pause == 0 {
			continue
		}
		if left := max(retry.at.Add(retry.pause).Sub(now), time.Millisecond); !any || left < wait {
			wait = left
			any = true
		}
	}
	return wait, any
}
