package standing

import (
	"slices"
	"time"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// silentFor is the gap between recorded heartbeats after which a member may have been marked dead.
// The leader waits for 30 s, but records heartbeats up to 5 s late.
const silentFor = 25 * time.Second

// An Uptime measures a member's own age. All times are monotonic.
type Uptime struct {
	since   time.Time
	stamp   metastore.Stamp
	stamped time.Time // when stamp was first seen
}

// NewUptime returns the uptime of a member that has just started or joined.
func NewUptime(now time.Time) Uptime { return Uptime{since: now, stamped: now} }

// Observe returns the uptime after a look at the member's own record, which is due every few seconds.
// A member that was cut off can apply its dead mark and its revival at once, so a gap counts too.
func (u Uptime) Observe(self metastore.Liveness, now time.Time) Uptime {
	if self.Dead || now.Sub(u.stamped) >= silentFor {
		u.since = now
	}

	if self.Stamp != u.stamp {
		u.stamp = self.Stamp
		u.stamped = now
	}
	return u
}

// Skip is Observe for a member whose heartbeats say nothing about its age.
func (u Uptime) Skip(now time.Time) Uptime {
	u.stamped = now
	return u
}

// Age returns Facts.Age.
func (u Uptime) Age(now time.Time) time.Duration { return max(now.Sub(u.since), 1) }

const (
	// firstDelay follows a node's second loss. It doubles with each further one, up to Probation.
	firstDelay = 5 * time.Minute
	// forgetAfter is how long a node must stay up before its losses are forgotten.
	forgetAfter = 4 * Probation
)

// Losses remembers how often the replicas of each node had to be rebuilt. It goes by name, because a
// disposable node that was away for long returns as a new member.
type Losses map[string]loss

type loss struct {
	count int
	lost  bool
	back  time.Time // monotonic
}

// Observe notes which members are lost now. It returns those that have come back too often, and too
// recently, to get any replica that need not move.
func (l Losses) Observe(members []metastore.Member, lost []raftlog.NodeID, now time.Time) (delayed []raftlog.NodeID) {
	lostNames := map[string]bool{}
	for _, m := range members {
		if slices.Contains(lost, m.Node) {
			lostNames[m.Name] = true
		}
	}

	for name := range lostNames {
		if !l[name].lost {
			l[name] = loss{count: l[name].count + 1, lost: true}
		}
	}
	for name, was := range l {
		switch {
		case lostNames[name]:
		case was.lost:
			l[name] = loss{count: was.count, back: now}
		case now.Sub(was.back) >= forgetAfter:
			delete(l, name)
		}
	}

	for _, m := range members {
		was := l[m.Name]
		if was.count < 2 {
			continue // one failure is no pattern
		}
		if delay := min(firstDelay<<min(was.count-2, 3), Probation); was.lost || now.Sub(was.back) < delay {
			delayed = append(delayed, m.Node)
		}
	}
	return delayed
}
