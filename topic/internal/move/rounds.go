package move

import (
	"time"

	"github.com/stelelog/stele/storage"
)

// rounds tells whether a replica keeps up with a log that grows: what was in the
// log at some moment is a round, and it keeps up when it has a round within an
// election timeout, or nearly (section 4.2.1 of the Raft thesis). That it has all
// would never be true under load.
type rounds struct {
	election time.Duration // the configured election timeout
	goal     storage.Index // of this round; 0: none has begun
	since    time.Time
	took     time.Duration // the last whole round
	whole    bool          // there was one
	missing  storage.Index
}

// limit is how long a round of one that keeps up takes at most, as it is
// seen: a leader looks every moveEvery.
func (r *rounds) limit() time.Duration { return max(r.election, 500*time.Millisecond) + moveEvery }

// observe notes what the replica has and where the log ends now.
func (r *rounds) observe(now time.Time, match, last storage.Index) {
	r.missing = last - min(match, last)
	switch {
	case r.goal == 0 || match == 0:
		*r = rounds{election: r.election, goal: last, since: now, missing: r.missing}
	case match >= r.goal:
		r.took, r.whole = now.Sub(r.since), true
		r.goal, r.since = last, now
	case now.Sub(r.since) > r.limit():
		r.whole = false
	}
}

// close reports whether the replica keeps up.
func (r *rounds) close() bool { return r.whole && r.took <= r.limit() }
