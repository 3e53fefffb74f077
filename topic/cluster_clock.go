package topic

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
)

const (
	// clockSyncEvery is how often a node reads the clocks of the other members.
	clockSyncEvery = 30 * time.Second
	// clockToleranceMs is the error up to which the local clock is used unadjusted.
	clockToleranceMs = 500
	// maxClockSteps bounds the steps that a clockReading remembers separately.
	maxClockSteps = 16
)

// A timeRange bounds a time, in Unix ms.
type timeRange struct{ earliest, latest int64 }

func (r timeRange) add(d time.Duration) timeRange {
	return timeRange{r.earliest + d.Milliseconds(), r.latest + d.Milliseconds()}
}

// majorityTime returns the time that a majority of nodes has reached and the time
// that a majority has not passed. The true time is between them if a majority of
// the clocks is correct.
func majorityTime(clocks []timeRange, nodes int) (timeRange, error) {
	majority := nodes/2 + 1
	if len(clocks) < majority {
		return timeRange{}, fmt.Errorf("the clocks of %d of %d nodes are known", len(clocks), nodes)
	}
	var earliest, latest []int64
	for _, c := range clocks {
		earliest, latest = append(earliest, c.earliest), append(latest, c.latest)
	}
	slices.Sort(earliest)
	slices.Sort(latest)
	r := timeRange{earliest[len(clocks)-majority], latest[majority-1]}
	if spread := r.latest - r.earliest; spread > maxClockOffset.Milliseconds() {
		return timeRange{}, fmt.Errorf("the clocks of the nodes differ by %d s and no majority agrees", spread/1000)
	}
	return r, nil
}

// A clockReading is an immutable measurement of the majority's time. It is
// extrapolated with the monotonic clock, so setting the wall clock cannot move it.
type clockReading struct {
	at       time.Time // monotonic
	majority timeRange
	local    int64       // the local wall clock, Unix ms
	alone    bool        // there was no other clock to read
	steps    []clockStep // oldest first
}

// A clockStep is a jump of the majority's time relative to the monotonic clock.
type clockStep struct {
	at time.Time // monotonic
	ms int64
}

func (r *clockReading) timeAt(mono time.Time) timeRange { return r.majority.add(mono.Sub(r.at)) }

// stepsUntil returns the steps of r, including any between r and next.
func (r *clockReading) stepsUntil(next *clockReading) []clockStep {
	ms := next.majority.earliest - r.timeAt(next.at).earliest
	if max(ms, -ms) <= clockToleranceMs {
		return r.steps
	}
	steps := append(slices.Clone(r.steps), clockStep{next.at, ms})
	if len(steps) > maxClockSteps {
		steps[1].ms += max(steps[0].ms, 0)
		steps = steps[1:]
	}
	return steps
}

// cutoff returns the stamp below which records are at least age old. Time that
// the clocks skipped within the last age does not count: it may not have passed.
func (r *clockReading) cutoff(mono time.Time, age time.Duration) int64 {
	var skipped int64
	for _, s := range r.steps {
		if mono.Sub(s.at) < age {
			skipped = max(skipped+s.ms, 0)
		}
	}
	return r.timeAt(mono).earliest - skipped - age.Milliseconds() - clockToleranceMs
}

// adjust corrects a value of the local clock. When in doubt the result is late: a
// late stamp can be corrected, while an early one would expire its records early.
func (r *clockReading) adjust(local, mono time.Time) time.Time {
	if ahead := r.local - r.majority.latest; ahead > clockToleranceMs {
		local = time.UnixMilli(local.UnixMilli() - ahead)
	}
	if now := r.timeAt(mono); local.UnixMilli() < now.earliest-clockToleranceMs {
		return time.UnixMilli(now.latest)
	}
	return local
}

// A clusterClock stamps batches. It is the local clock, adjusted if that disagrees
// with the majority of the members. It is safe for concurrent use.
type clusterClock struct {
	clock.Clock
	reading atomic.Pointer[clockReading] // nil before the first
}

// monotonicNow returns a time that is only used to measure intervals.
func monotonicNow() time.Time { return clock.System().Now() }

func (c *clusterClock) Now() time.Time {
	if r := c.reading.Load(); r != nil {
		return r.adjust(c.Clock.Now(), monotonicNow())
	}
	return c.Clock.Now()
}

// syncClock returns a recent reading. It takes a new one if the last is old or
// the local clock has been set since. Only the retainer calls it.
func (m *Manager) syncClock() (*clockReading, error) {
	last := m.stampClock.reading.Load()
	if last != nil {
		age := monotonicNow().Sub(last.at)
		step := m.cfg.Clock.Now().UnixMilli() - last.local - age.Milliseconds()
		if age < clockSyncEvery && max(step, -step) <= clockToleranceMs {
			return last, nil
		}
	}
	ctx, cancel := clock.WithTimeout(m.life, m.cfg.Clock, clockWait)
	defer cancel()
	next, err := m.readClocks(ctx)
	if err != nil {
		return nil, err
	}
	if last != nil {
		next.steps = last.stepsUntil(next)
	}
	m.stampClock.reading.Store(next)
	return next, nil
}

// readClocks reads the clocks of all members that are not dead.
func (m *Manager) readClocks(ctx context.Context) (*clockReading, error) {
	r := &clockReading{local: m.cfg.Clock.Now().UnixMilli(), at: monotonicNow()}
	var (
		calls  sync.WaitGroup
		mu     sync.Mutex
		clocks = []timeRange{{r.local, r.local}} // as of r.at
		nodes  = 1
	)
	for _, member := range m.cfg.Meta.Members() {
		if member.Node == m.cfg.Node || member.Liveness.Dead {
			continue
		}
		nodes++
		calls.Go(func() {
			response, err := m.call(ctx, member.Node, methodTime, address{}.append(nil, 0), 0)
			if err != nil {
				return
			}
			if remote, err := decodeClock(response); err == nil {
				mu.Lock()
				defer mu.Unlock()
				clocks = append(clocks, timeRange{remote.Add(r.at.Sub(monotonicNow())).UnixMilli(), remote.UnixMilli()})
			}
		})
	}
	calls.Wait()
	var err error
	r.alone = nodes == 1
	r.majority, err = majorityTime(clocks, nodes)
	return r, err
}
