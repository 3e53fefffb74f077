// Package overload keeps writes useful when more arrive than the cluster can take.
//
// Every queue on the way to a disk serves its oldest call first. Under overload, each call therefore waits until its
// deadline has nearly passed, and is then stored just too late. A [Limiter] stands before those queues. It does
// nothing until most calls miss their deadlines. From then on it admits only as many calls at a time as finish
// well within their deadlines, and the newest first. The other calls wait, and are shed when their deadlines pass.
//
// No call fails before its context ends, so a burst or an election that the deadline outlasts fails nothing, and a
// caller that retries at once adds little load. A shed call has not begun, so it has no effect.
//
// A call without a deadline is limited likewise once most callers give up, as the clients of HTTP handlers do. If
// its own caller outlasts those, it begins regardless, so it is delayed but never refused.
//
// Only independent calls of the host pass a Limiter. Calls that have an order, and the library's own writes such as
// lease renewals, go directly to the queues, which the Limiter keeps short for them.
//
//	rule.go       when to limit, and to how many calls; no clock and no lock
//	extremes.go   the largest and the smallest of recent durations
//	limiter.go    the calls that wait
//	line.go       the order in which they are admitted
//	set.go        limiters that are looked up for each call
//	abandoned.go  overload in which no call is shed
//	name.go       what errors call a partition or a store
//	bytes.go      the limit on bytes in flight, for senders that slow down instead of shedding
package overload

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/health/problem"
)

// lapse is the time without shed or abandoned calls after which an overload has ended.
const lapse = 15 * time.Second

// A Monitor counts the calls that a node has shed, and lists lasting overload as a problem. It is safe for
// concurrent use.
type Monitor struct {
	noShedding bool

	subject problem.Subject
	tracker *problem.Tracker
	shed    atomic.Uint64
	counts  callCounts

	mu    sync.Mutex
	facts problem.Progress
}

// NewMonitor returns the Monitor of a node. problems may be nil. With noShedding, its limiters admit every call at
// once, and only count the calls that are abandoned.
func NewMonitor(problems *problem.List, noShedding bool) *Monitor {
	return &Monitor{
		noShedding: noShedding,
		subject:    problem.Subject{Node: problems.Node()},
		tracker: problems.TrackBy(problem.Rule{
			Failing: problem.Overloaded,
			Lapse:   lapse,
		}),
	}
}

// Shed returns the number of calls that were shed.
func (m *Monitor) Shed() uint64 { return m.shed.Load() }

func (m *Monitor) noteShed(now time.Time, detail string) {
	m.shed.Add(1)

	m.mu.Lock()
	defer m.mu.Unlock()
	m.failLocked(now, detail)
}

func (m *Monitor) failLocked(now time.Time, detail string) {
	// Bursts that are far apart do not add up to a lasting overload.
	if now.Sub(m.facts.LastFailure) > lapse {
		m.facts = problem.Progress{}
	}
	m.facts.Fail(now, detail)
	m.tracker.Set(m.subject, m.facts)
}

// maxFactor bounds the factor between the load of a Sample and the limit that follows from it.
const maxFactor = 4

// A Sample is the latency of one piece of work. Size and Load have the unit of the limit: calls or bytes.
type Sample struct {
	Size float64
	Load float64 // all work that was in progress when it began, itself included
	Took time.Duration
}

// adjust moves a limit on the work in progress towards the load at which work takes the target time.
//
// The latency of a saturated queue is proportional to its load, so each sample gives an estimate of that load. The
// samples of one round trip together replace most of the old limit. If the work met the target, step is added to
// the estimate, which makes the shares of senders that compete for one queue converge.
func (s Sample) adjust(limit float64, target time.Duration, step float64) float64 {
	factor := float64(target) / float64(max(s.Took, 1))
	estimate := s.Load * min(max(factor, 1.0/maxFactor), maxFactor)
	if factor >= 1 {
		estimate += step
	}

	// Fast work under a light load does not show that a higher limit is too high.
	if factor >= maxFactor && estimate < limit {
		return limit
	}
	return limit + (estimate-limit)*min(s.Size/s.Load, 1)
}
