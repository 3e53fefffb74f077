package getbatch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/virtual"
)

const (
	roundTrip = 10 * time.Millisecond
	yieldTime = time.Microsecond
)

var errBadKey = errors.New("bad key")

// A store answers each key with itself after a round trip. It fails for the key "bad", and hangs for "hung".
// For "stuck" it also ignores the context, as a read of a disk does.
type store struct {
	*Batcher[string]
	t        *testing.T
	requests atomic.Int64
	distance time.Duration // adds to the round trip
}

func run(t *testing.T, test func(t *testing.T, s *store)) {
	virtual.Test(t, func(t *testing.T) {
		s := &store{t: t}
		readOne := func(ctx context.Context, key string) (string, error) {
			_, err := s.read(ctx, []string{key})
			return key, err
		}
		s.Batcher = New(readOne, s.read)
		s.yield = func() { time.Sleep(yieldTime) } // all ready calls join, whatever the scheduler does
		test(t, s)
	})
}

func (s *store) read(ctx context.Context, keys []string) ([]string, error) {
	s.requests.Add(1)
	items := slices.Clone(keys)

	if slices.Contains(keys, "stuck") {
		<-s.t.Context().Done()
	}

	wait := roundTrip + s.distance
	if slices.Contains(keys, "hung") {
		wait = time.Hour
	}
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-time.After(wait):
	}

	if slices.Contains(keys, "bad") {
		return nil, errBadKey
	}
	return items, nil
}

// crowd makes concurrent calls, which must all succeed. It returns the requests and the time that they took.
func (s *store) crowd(ctx context.Context, calls int) (requests int, took time.Duration) {
	began := time.Now()
	before := s.requests.Load()

	var all sync.WaitGroup
	for i := range calls {
		all.Go(func() {
			item, err := s.Get(ctx, fmt.Sprint(i))
			assert.NoError(s.t, err)
			assert.Equal(s.t, fmt.Sprint(i), item)
		})
	}
	all.Wait()
	return int(s.requests.Load() - before), time.Since(began)
}

// openBatch makes the store busy, and starts a call that is the first of a batch.
func (s *store) openBatch(ctx context.Context, key string) <-chan error {
	s.calls.Add(maxUnbatchedGets)
	result := make(chan error, 1)
	go func() {
		_, err := s.Get(ctx, key)
		result <- err
	}()
	synctest.Wait()
	return result
}

func TestManyCallsShareRequestsAndFewDoNot(t *testing.T) {
	run(t, func(t *testing.T, s *store) {
		requests, took := s.crowd(t.Context(), maxUnbatchedGets)
		require.Equal(t, maxUnbatchedGets, requests)
		require.Equal(t, roundTrip, took)

		requests, took = s.crowd(t.Context(), maxUnbatchedGets+3*maxBatchKeys)
		require.Equal(t, maxUnbatchedGets+3, requests)
		require.Equal(t, yieldTime+roundTrip, took)
	})
}

func TestNoCallJoinsOrAwaitsASentBatch(t *testing.T) {
	run(t, func(t *testing.T, s *store) {
		go s.crowd(t.Context(), 10)
		time.Sleep(roundTrip / 2)

		requests, took := s.crowd(t.Context(), 10)
		require.Equal(t, 1, requests)
		require.Equal(t, yieldTime+roundTrip, took)
	})
}

func TestABadKeyFailsOnlyItsCallAndPausesBatching(t *testing.T) {
	run(t, func(t *testing.T, s *store) {
		bad := s.openBatch(t.Context(), "bad")
		s.crowd(t.Context(), 10)
		require.ErrorIs(t, <-bad, errBadKey)

		requests, _ := s.crowd(t.Context(), 10)
		require.Equal(t, 10, requests)

		time.Sleep(pauseRatio * roundTrip)
		requests, _ = s.crowd(t.Context(), 10)
		require.Equal(t, 1, requests, "a quick failure has cost little")
	})
}

func TestOnlyFrequentFailuresPauseBatching(t *testing.T) {
	run(t, func(t *testing.T, s *store) {
		// fail makes a batch fail, and reports whether the calls are still batched.
		fail := func() bool {
			bad := s.openBatch(t.Context(), "bad")
			s.crowd(t.Context(), 10)
			require.ErrorIs(t, <-bad, errBadKey)

			requests, _ := s.crowd(t.Context(), 10)
			return requests == 1
		}

		for range 2 * maxExcused * pauseRatio {
			s.crowd(t.Context(), 10)
		}
		for range maxExcused {
			require.True(t, fail())
		}
		require.False(t, fail(), "a long series of successes excuses only a few failures")

		time.Sleep(batchPause)
		for range 2 * pauseRatio {
			s.crowd(t.Context(), 10)
		}
		s.distance = longestExcused
		require.False(t, fail(), "a slow failure is not excused")
	})
}

func TestAQuickFailureDoesNotShortenAPause(t *testing.T) {
	run(t, func(t *testing.T, s *store) {
		s.openBatch(t.Context(), "hung")
		go s.crowd(t.Context(), 10)

		// This batch fails just after the first has timed out.
		time.Sleep(batchTimeout - roundTrip/2)
		s.openBatch(t.Context(), "bad")
		s.crowd(t.Context(), 10)

		time.Sleep(batchPause / 2)
		requests, _ := s.crowd(t.Context(), 10)
		require.Equal(t, 10, requests)
	})
}

func TestAReadThatCannotBeInterruptedHoldsNoOtherCall(t *testing.T) {
	run(t, func(t *testing.T, s *store) {
		first := s.openBatch(t.Context(), "first")
		s.openBatch(t.Context(), "stuck")

		_, took := s.crowd(t.Context(), 10)
		require.Equal(t, yieldTime+batchTimeout+roundTrip, took)

		synctest.Wait()
		require.Len(t, first, 1, "the call that began the batch has returned too")
		require.NoError(t, <-first)

		requests, _ := s.crowd(t.Context(), 10)
		require.Equal(t, 10, requests, "batching pauses, although the read has not ended")
	})
}

func TestCallsAreNotBatchedWhileReadsAreSlow(t *testing.T) {
	run(t, func(t *testing.T, s *store) {
		s.distance = batchTimeout
		s.crowd(t.Context(), 1)

		for range 2 * batchPause / batchTimeout {
			requests, took := s.crowd(t.Context(), 10)
			require.Equal(t, 10, requests)
			require.Equal(t, roundTrip+s.distance, took)
		}

		s.distance = 0
		time.Sleep(batchPause)
		requests, _ := s.crowd(t.Context(), 10)
		require.Equal(t, maxUnbatchedGets+1, requests)
	})
}

func TestAHungKeyFailsNoOtherCall(t *testing.T) {
	for _, timeout := range []time.Duration{2 * roundTrip, batchTimeout, 2 * batchTimeout, time.Minute} {
		run(t, func(t *testing.T, s *store) {
			s.openBatch(t.Context(), "hung")

			ctx, cancel := context.WithTimeout(t.Context(), timeout)
			defer cancel()
			_, took := s.crowd(ctx, 10)
			require.LessOrEqual(t, took, yieldTime+batchTimeout+roundTrip)
		})
	}
}

func TestACanceledCallFailsNoOtherCall(t *testing.T) {
	run(t, func(t *testing.T, s *store) {
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(roundTrip/2, cancel)
		first := s.openBatch(ctx, "first")
		s.crowd(t.Context(), 10)
		require.ErrorIs(t, <-first, context.Canceled)

		requests, _ := s.crowd(t.Context(), 10)
		require.Equal(t, 1, requests, "batching goes on")
	})
}
