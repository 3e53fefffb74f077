package move

import (
	"time"

	"github.com/stelelog/stele/storage"
)

// rounds decides whether a learner has caught up with a growing log, as in section 4.2.1 of the
// Raft thesis. A round ends when the learner has the entries that the log had at the round's
// start. It has caught up if a round takes about an election timeout or less. Under load it
// would never have every entry.
type rounds struct {
	election time.Duration // the configured election timeout
	goal     storage.Index // last index of this round; 0 before the first
	since    time.Time
	took     time.Duration // duration of the last complete round
	whole    bool          // took is valid
	missing  storage.Index
}

// limit returns the longest acceptable round, allowing for the polling interval.
func (r *rounds) limit() time.Duration { return max(r.election, 500*time.Millisecond) + moveEvery }

// observe records the learner's match index and the leader's last index.
func (r *rounds) observe(now time.Time, match, last storage.Index) {
	r.missing = last - min(match, last)
	switch {
	case r.goal == 0 || match == 0:
		*r = rounds{election: r.election, goal: last, since: now, missing: r.missing}
	case match >= r.goal:
		r.took = now.Sub(r.since)
		r.whole = true
		r.goal = last
		r.since = now
	case now.Sub(r.since) > r.limit():
		r.whole = false
	}
}

// caughtUp reports whether the learner keeps up.
func (r *rounds) caughtUp() bool { return r.whole && r.took <= r.limit() }
