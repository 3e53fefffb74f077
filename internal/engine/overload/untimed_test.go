package overload

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

func runUntimed(t *testing.T, test func(*testing.T, *server)) {
	run(t, func(t *testing.T, s *server) {
		s.untimed = true
		test(t, s)
	})
}

// limitAfterAnOutage lets callers give up after a second, during an outage that is over when it returns.
func (s *server) limitAfterAnOutage(t *testing.T) {
	s.downTill = time.Now().Add(4 * time.Second)
	s.offer(10, 3*time.Second, time.Second)
	time.Sleep(time.Second)
	require.True(t, s.Limiting(false))
}

func TestCallersWithoutDeadlinesKeepUsefulWork(t *testing.T) {
	for _, patience := range [][]time.Duration{
		{time.Second, time.Second},
		{500 * time.Millisecond, 3 * time.Second},
	} {
		t.Run(fmt.Sprint(patience), func(t *testing.T) {
			runUntimed(t, func(t *testing.T, s *server) {
				var during [2]*tally
				for i := range during {
					s.calls.Go(func() {
						s.offer(2*capacity, 15*time.Second, patience[i])
						during[i] = s.offer(2*capacity, 10*time.Second, patience[i])
					})
				}

				s.calls.Wait()
				require.Greater(t, during[0].succeeded.Load()+during[1].succeeded.Load(), int64(10*capacity*8/10))
				s.requireNoFailure(t, s.offer(capacity/2, 2*time.Second, patience[0]))
			})
		})
	}
}

func TestAPatientCallIsDelayedButNeverShed(t *testing.T) {
	runUntimed(t, func(t *testing.T, s *server) {
		s.calls.Go(func() { s.offer(5*capacity, 15*time.Second, time.Second) })
		time.Sleep(5 * time.Second)

		for range 50 {
			s.calls.Go(func() {
				began := time.Now()
				assert.NoError(t, s.call(time.Hour))
				assert.Less(t, time.Since(began), 2*time.Second)
			})
			time.Sleep(73 * time.Millisecond)
		}
		require.Positive(t, s.monitor.Shed())
	})
}

func TestAFewCallersThatGiveUpLimitNothing(t *testing.T) {
	runUntimed(t, func(t *testing.T, s *server) {
		s.distance = 400 * time.Millisecond
		s.calls.Go(func() { s.offer(5, 10*time.Second, 300*time.Millisecond) })

		for range 10 {
			s.offer(capacity/2, time.Second, time.Hour)
			require.False(t, s.Limiting(false))
		}
	})
}

func TestAnEndlessCallKeepsNoOtherWaiting(t *testing.T) {
	for _, untimed := range []bool{false, true} {
		runUntimed(t, func(t *testing.T, s *server) {
			s.limitAfterAnOutage(t)
			for s.Usage(false) < 1 {
				endless, err := s.Admit(t.Context())
				require.NoError(t, err)
				defer endless.Discard()
			}

			s.untimed = untimed
			require.NoError(t, s.call(time.Second))
			s.requireNoFailure(t, s.offer(10, 3*time.Second, time.Second))
		})
	}
}

func TestALimitOnCallsWithoutDeadlinesEnds(t *testing.T) {
	runUntimed(t, func(t *testing.T, s *server) {
		s.limitAfterAnOutage(t)
		s.requireNoFailure(t, s.offer(capacity/2, 4*time.Second, time.Second))
		require.False(t, s.Limiting(false))
	})
}
