package overload

import (
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// These tests have calls that differ from each other, which the model's do not. The capacity is unlimited, so every
// call must get its result again soon after a stall.

const (
	stallBegins = 2 * time.Second
	stallEnds   = 6 * time.Second
	patience    = 500 * time.Millisecond
)

// A plannedCall says how a call behaves outside the stall.
type plannedCall struct {
	takes   time.Duration
	result  error
	timeout time.Duration
	cancels bool // its caller gives up after patience
}

// shareAfterStall returns the percentage of calls that get their result, in the 10 s after the recovery.
func shareAfterStall(t *testing.T, plan func(at time.Duration) plannedCall) (share float64) {
	virtual.Test(t, func(t *testing.T) {
		const interval = 10*time.Millisecond + time.Microsecond // no call arrives at the instant of another's deadline
		const counted = 10 * time.Second

		l := NewMonitor(problem.NewList("a"), false).NewLimiter(t.Context(), "x")
		start := time.Now()
		var finished atomic.Int64
		var calls sync.WaitGroup

		for at := time.Duration(0); at < stallEnds+recovery+counted; at += interval {
			c := plan(at)
			calls.Go(func() {
				if c.run(t.Context(), l, start) && at >= stallEnds+recovery {
					finished.Add(1)
				}
			})
			time.Sleep(interval)
		}

		calls.Wait()
		share = 100 * float64(finished.Load()) / float64(counted/interval)
	})
	return share
}

// run makes the call, and reports whether it got its result.
func (c plannedCall) run(ctx context.Context, l *Limiter, start time.Time) bool {
	ctx, cancel := context.WithTimeout(ctx, c.timeout)
	defer cancel()
	if c.cancels {
		defer time.AfterFunc(patience, cancel).Stop()
	}

	ticket, err := l.Admit(ctx)
	if err != nil {
		return false
	}

	if at := time.Since(start); at >= stallBegins && at < stallEnds {
		c.takes += stallEnds - at
	}
	select {
	case <-time.After(c.takes):
		ticket.Done(c.result)
		return true
	case <-ctx.Done():
		ticket.Done(ctx.Err())
		return false
	}
}

func TestAFewFastCallsDoNotHoldBackTheSlowOnes(t *testing.T) {
	for _, fastPerMille := range []int{20, 100, 500} {
		for seed := range uint64(2) {
			random := rand.New(rand.NewPCG(seed, 0))
			share := shareAfterStall(t, func(time.Duration) plannedCall {
				if random.IntN(1000) < fastPerMille {
					return plannedCall{takes: time.Millisecond, timeout: patience}
				}
				return plannedCall{takes: patience / 2, timeout: patience}
			})
			assert.GreaterOrEqual(t, share, 100-allowedHarm, "%d of 1,000 calls are fast, seed %d", fastPerMille, seed)
		}
	}
}

func TestALimitEndsIfEveryCallFailsForItsOwnReason(t *testing.T) {
	share := shareAfterStall(t, func(time.Duration) plannedCall {
		return plannedCall{takes: 50 * time.Millisecond, result: errors.New("invalid"), timeout: patience}
	})
	assert.GreaterOrEqual(t, share, 100-allowedHarm)
}

func TestACallThatHangsUntilALateDeadlineHoldsBackNoOther(t *testing.T) {
	share := shareAfterStall(t, func(at time.Duration) plannedCall {
		if at > stallEnds-time.Second && at < stallEnds {
			return plannedCall{takes: time.Hour, timeout: 100 * time.Second}
		}
		return plannedCall{takes: 20 * time.Millisecond, timeout: 100 * time.Second, cancels: true}
	})
	assert.GreaterOrEqual(t, share, 100-allowedHarm)
}
