// Package clustertime derives the cluster's time from the clocks of a majority of its members.
package clustertime

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/topic/internal/local"
	"github.com/stelelog/stele/topic/internal/wire"
)

const (
	// clockSyncEvery is how often a node reads the clocks of the other members.
	clockSyncEvery = 30 * time.Second
	// clockToleranceMs is the error up to which the local clock is used unadjusted.
	clockToleranceMs = 500
	// maxClockSteps bounds the clock jumps that a Reading remembers separately.
	maxClockSteps = 16
)

// Wait bounds the wait for the other members' clock readings.
const Wait = 2 * time.Second

// MaxOffset is how far a clock may differ from those of the majority.
const MaxOffset = time.Minute

// A TimeRange bounds a time, in Unix ms.
type TimeRange struct{ Earliest, Latest int64 }

func (r TimeRange) add(d time.Duration) TimeRange {
	return TimeRange{r.Earliest + d.Milliseconds(), r.Latest + d.Milliseconds()}
}

// majorityTime returns the time that a majority of nodes has reached and the time
// that a majority has not passed. The true time is between them if a majority of
// the clocks is correct.
func majorityTime(clocks []TimeRange, nodes int) (TimeRange, error) {
	majority := nodes/2 + 1
	if len(clocks) < majority {
		return TimeRange{}, fmt.Errorf("the clocks of %d of %d nodes are known", len(clocks), nodes)
	}
	var earliest, latest []int64
	for _, c := range clocks {
		earliest, latest = append(earliest, c.Earliest), append(latest, c.Latest)
	}
	slices.Sort(earliest)
	slices.Sort(latest)
	r := TimeRange{earliest[len(clocks)-majority], latest[majority-1]}
	if spread := r.Latest - r.Earliest; spread > MaxOffset.Milliseconds() {
		return TimeRange{}, fmt.Errorf("the clocks of the nodes differ by %d s and no majority agrees", spread/1000)
	}
	return r, nil
}

// A Reading is an immutable measurement of the majority's time. It is
// extrapolated with the monotonic clock, so setting the wall clock cannot move it.
type Reading struct {
	at       time.Time // monotonic
	majority TimeRange
	local    int64       // the local wall clock, Unix ms
	Alone    bool        // there was no other clock to read
	steps    []clockStep // oldest first
}

// A clockStep is a jump of the majority's time relative to the monotonic clock.
type clockStep struct {
	at time.Time // monotonic
	ms int64
}

func (r *Reading) TimeAt(mono time.Time) TimeRange { return r.majority.add(mono.Sub(r.at)) }

// stepsUntil returns the clock jumps that r knows, including any between r and next.
func (r *Reading) stepsUntil(next *Reading) []clockStep {
	ms := next.majority.Earliest - r.TimeAt(next.at).Earliest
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

// Cutoff returns the append time below which records are at least age old. Time that the clocks
// skipped within the last age does not count: it may not have passed.
func (r *Reading) Cutoff(mono time.Time, age time.Duration) int64 {
	var skipped int64
	for _, s := range r.steps {
		if mono.Sub(s.at) < age {
			skipped = max(skipped+s.ms, 0)
		}
	}
	return r.TimeAt(mono).Earliest - skipped - age.Milliseconds() - clockToleranceMs
}

// adjust corrects a value of the local clock. When in doubt the result is late: a late append time
// can be corrected, while an early one would expire its records early.
func (r *Reading) adjust(wall, mono time.Time) time.Time {
	if ahead := r.local - r.majority.Latest; ahead > clockToleranceMs {
		wall = time.UnixMilli(wall.UnixMilli() - ahead)
	}
	if now := r.TimeAt(mono); wall.UnixMilli() < now.Earliest-clockToleranceMs {
		return time.UnixMilli(now.Latest)
	}
	return wall
}

// A Clock supplies the append times of batches. It is the local clock, adjusted if that
// disagrees with the majority of the members. It is safe for concurrent use.
type Clock struct {
	clock.Clock
	reading atomic.Pointer[Reading] // nil before the first
}

// monotonicNow returns a time that is only used to measure intervals.
func monotonicNow() time.Time { return clock.System().Now() }

func (c *Clock) Now() time.Time {
	if r := c.reading.Load(); r != nil {
		return r.adjust(c.Clock.Now(), monotonicNow())
	}
	return c.Clock.Now()
}

// Reached is Now, but never ahead of the majority, even just after the local clock has
// jumped. It reports false before the first reading.
func (c *Clock) Reached() (time.Time, bool) {
	r := c.reading.Load()
	if r == nil {
		return time.Time{}, false
	}
	return time.UnixMilli(min(c.Now().UnixMilli(), r.TimeAt(monotonicNow()).Earliest)), true
}

// NotPassed returns a time that a majority of the clocks has not passed. It reports false before the
// first reading.
func (c *Clock) NotPassed() (time.Time, bool) {
	r := c.reading.Load()
	if r == nil {
		return time.Time{}, false
	}
	return time.UnixMilli(r.TimeAt(monotonicNow()).Latest), true
}

// Steady returns a clock that follows a forward jump of the local clock only once a majority has
// confirmed it, which takes a few seconds. State machines need it, because they count delays from
// append times and never see a correction.
func (c *Clock) Steady() clock.Clock { return steadyClock{c} }

type steadyClock struct{ *Clock }

func (c steadyClock) Now() time.Time {
	now := c.Clock.Now()
	if r := c.reading.Load(); r != nil && !r.Alone {
		if latest := r.TimeAt(monotonicNow()).Latest; now.UnixMilli() > latest+clockToleranceMs {
			return time.UnixMilli(latest)
		}
	}
	return now
}

// Sync returns a recent reading of the majority's time. It takes a new one if the last is old
// or the local clock has been set since. Calls must not overlap.
func (c *Clock) Sync(env *local.Env) (*Reading, error) {
	last := c.reading.Load()
	if last != nil {
		age := monotonicNow().Sub(last.at)
		step := env.Clock.Now().UnixMilli() - last.local - age.Milliseconds()
		if age < clockSyncEvery && max(step, -step) <= clockToleranceMs {
			return last, nil
		}
	}
	ctx, cancel := clock.WithTimeout(env.Life, env.Clock, Wait)
	defer cancel()
	next, err := readClocks(ctx, env)
	if err != nil {
		return nil, err
	}
	if last != nil {
		next.steps = last.stepsUntil(next)
	}
	c.reading.Store(next)
	return next, nil
}

// readClocks reads the clocks of all members that are not dead.
func readClocks(ctx context.Context, env *local.Env) (*Reading, error) {
	r := &Reading{local: env.Clock.Now().UnixMilli(), at: monotonicNow()}
	var (
		calls  sync.WaitGroup
		mu     sync.Mutex
		clocks = []TimeRange{{r.local, r.local}} // as of r.at
		nodes  = 1
	)
	for _, member := range env.Meta.Members() {
		if member.Node == env.Node || member.Liveness.Dead {
			continue
		}
		nodes++
		calls.Go(func() {
			response, err := env.Peers.Call(ctx, member.Node, wire.MethodTime, wire.Address{}.Append(nil, 0))
			if err != nil {
				return
			}
			if remote, err := wire.DecodeClock(response); err == nil {
				mu.Lock()
				defer mu.Unlock()
				clocks = append(clocks, TimeRange{remote.Add(r.at.Sub(monotonicNow())).UnixMilli(), remote.UnixMilli()})
			}
		})
	}
	calls.Wait()
	var err error
	r.Alone = nodes == 1
	r.majority, err = majorityTime(clocks, nodes)
	return r, err
}
