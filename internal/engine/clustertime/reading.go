package clustertime

import (
	"fmt"
	"slices"
	"time"
)

// A Reading is the cluster's time at one moment.
type Reading struct {
	line line
	own  instant // the local clock
}

// wall returns the bounds of the wall time, which include the local clock if that is about right.
func (r Reading) wall() span {
	wall := r.line.wall()
	if wall.near(span{r.own, r.own}, Tolerance) {
		return span{min(r.own, wall.earliest), r.own}
	}
	return wall
}

// Wall returns a time of day that the cluster has reached, for comparing with one that a program has
// named. While the line holds, it is not known whether that or the clocks are wrong.
func (r Reading) Wall() time.Time {
	if r.line.hold != 0 {
		return timeOf(min(r.reached(), r.own))
	}
	return r.Continued()
}

// Continued is like Wall, but runs on from before a restart while the clocks have not been set.
func (r Reading) Continued() time.Time { return timeOf(r.reached()) }

// reached returns the wall time, less the downtime that only a minority of the clocks has shown.
func (r Reading) reached() instant {
	if !r.line.agreed {
		return r.wall().earliest - r.line.doubt()
	}
	return r.wall().earliest
}

// Stamp returns the time of day to note for an event. It errs on the late side, so that the event's
// age is never overestimated.
func (r Reading) Stamp() time.Time { return timeOf(r.wall().latest) }

// Cutoff returns the append time, in Unix ms, below which records are at least age old. Time that
// the wall time skipped within the last age does not count.
func (r Reading) Cutoff(age time.Duration) int64 {
	var skipped time.Duration
	for _, s := range r.line.steps {
		if ago := r.line.steady.earliest - s.at; ago < age || (s.by > 0 && ago-stepSpread < age) {
			skipped = min(max(skipped+s.by, 0), maxTime)
		}
	}
	return (r.wall().earliest - skipped).Milliseconds() - age.Milliseconds()
}

// Since returns the time that has passed since Stamp last returned t. It is negative if t is yet
// to come. Append times need Cutoff, because a partition never lets them decrease.
func (r Reading) Since(t time.Time) time.Duration {
	then := instantOf(t)
	wall := r.wall().earliest
	end := r.line.steady.earliest
	passed := time.Duration(0) // wall was the time at end, passed ago
	otherwise := min(wall-then, 0)

	for _, s := range slices.Backward(r.line.steps) {
		length := max(end-s.at, 0)
		if then <= wall+Tolerance && then >= wall-length-Tolerance {
			return passed + wall - then
		}
		end = s.at
		passed += length
		wall = max(wall-length, -maxTime) - s.by
		if then > wall && then <= wall+s.by && otherwise <= 0 {
			otherwise = passed - stepSpread // a node had not heard of the step

			// So close to the step, t is not from an earlier pass of the clocks, but from after the last checkpoint.
			if then > wall+Tolerance && then <= wall+pollEvery+stepSpread {
				return otherwise
			}
		}
	}

	if then > wall+Tolerance {
		return otherwise
	}
	return passed + wall - then
}

// Trusting returns the reading as it will be if the downtime that is in doubt comes to count. It is
// for those who can add downtime only once, and delete nothing by it.
func (r Reading) Trusting() Reading {
	r.line.steps = slices.Clone(r.line.steps)
	r.line.settle(true, false)
	return r
}

// InDoubt reports whether there is downtime that does not count yet.
func (r Reading) InDoubt() bool { return r.line.doubt() > 0 }

// Agreed reports whether a majority of the clocks has confirmed the wall time lately.
func (r Reading) Agreed() bool { return r.line.agreed }

// Alone reports whether there is no second clock to compare with.
func (r Reading) Alone() bool { return r.line.alone }

// Disagreement describes how the clocks disagree, or returns "" if they do not.
func (r Reading) Disagreement() string {
	const prefix = "clocks disagree: "
	switch wall := r.line.wall(); {
	case r.line.spread > 0:
		return fmt.Sprintf(prefix+"they differ by %v and no majority agrees", r.line.spread.Round(time.Second))
	case r.own > wall.latest+MaxOffset:
		return fmt.Sprintf(prefix+"this node's is %v ahead of the cluster's", (r.own - wall.latest).Round(time.Second))
	case r.own < wall.earliest-MaxOffset && r.line.hold != 0:
		return fmt.Sprintf(prefix+"this node's is %v behind the time before the restart; set it, or if it is right, set TrustClock",
			(wall.earliest - r.own).Round(time.Second))
	case r.own < wall.earliest-MaxOffset:
		return fmt.Sprintf(prefix+"this node's is %v behind the cluster's", (wall.earliest - r.own).Round(time.Second))
	}
	return ""
}
