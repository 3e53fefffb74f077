package overload

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

// capacity is the calls per second that a server finishes.
const capacity = 100

var errDown = errors.New("no leader")

// A server stands for the queues behind a Limiter. It serves the oldest call whose caller still waits.
type server struct {
	*Limiter
	problems *problem.List
	calls    sync.WaitGroup
	cancels  bool // callers have distant deadlines, and cancel after their timeouts
	untimed  bool // callers have no deadlines, and cancel after their timeouts

	mu       sync.Mutex
	free     time.Time     // when it has served all calls so far
	distance time.Duration // the latency that is not due to its queue
	downTill time.Time
}

func run(t *testing.T, test func(*testing.T, *server)) {
	virtual.Test(t, func(t *testing.T) {
		s := &server{
			problems: problem.NewList("a"),
			distance: 20 * time.Millisecond,
		}
		s.Limiter = NewMonitor(s.problems, false).NewLimiter(t.Context(), "the server")
		defer s.calls.Wait()
		test(t, s)
	})
}

func (s *server) serve(ctx context.Context, deadline time.Time) error {
	s.mu.Lock()
	wait := max(time.Until(s.free), time.Until(s.downTill), 0)
	if wait < time.Until(deadline) {
		s.free = time.Now().Add(wait + time.Second/capacity)
	}
	down := s.downTill.After(deadline)
	wait += time.Second/capacity + s.distance
	s.mu.Unlock()

	if wait < time.Until(deadline) {
		time.Sleep(wait)
		return nil
	}

	<-ctx.Done()
	if down {
		return raftlog.Unknown(errors.Join(errDown, ctx.Err()))
	}
	return raftlog.UnknownCause(ctx)
}

func (s *server) change(f func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	f()
}

func (s *server) call(timeout time.Duration) error {
	deadline := time.Now().Add(timeout)
	ctx, cancel := context.WithDeadline(context.Background(), deadline)
	defer cancel()
	if s.cancels {
		ctx, cancel = context.WithTimeout(context.Background(), 30*timeout)
		defer cancel()
		defer time.AfterFunc(timeout, cancel).Stop()
	}
	if s.untimed {
		ctx, cancel = context.WithCancel(context.Background())
		defer cancel()
		defer time.AfterFunc(timeout, cancel).Stop()
	}

	ticket, err := s.Admit(ctx)
	if err == nil {
		err = s.serve(ctx, deadline)
		ticket.Done(err)
	}
	return err
}

func (s *server) admit(t *testing.T, timeout time.Duration) Ticket {
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	defer cancel()
	ticket, err := s.Admit(ctx)
	require.NoError(t, err)
	return ticket
}

// cancelCalls starts a limit, with callers that give up after 800 ms.
func (s *server) cancelCalls(t *testing.T, timeout time.Duration) {
	for range 2 * fewestLate {
		ticket := s.admit(t, timeout)
		time.Sleep(800 * time.Millisecond)
		ticket.Done(context.Canceled)
		if s.Limiting(true) {
			return
		}
	}
	t.Fatal("no limit has started")
}

// A tally counts the results of calls, once they have ended.
type tally struct{ succeeded, shed, failed atomic.Int64 }

// offer starts calls at a rate per second.
func (s *server) offer(rate int, d, timeout time.Duration) *tally {
	all := new(tally)
	for range int(float64(rate) * d.Seconds()) {
		s.calls.Go(func() {
			switch err := s.call(timeout); {
			case err == nil:
				all.succeeded.Add(1)
			case errors.Is(err, record.ErrOverloaded) && raftlog.OutcomeOf(err) == raftlog.OutcomeRetry:
				all.shed.Add(1)
			default:
				all.failed.Add(1)
			}
		})
		time.Sleep(time.Second / time.Duration(rate))
	}
	return all
}

func (s *server) requireNoFailure(t *testing.T, all *tally) {
	s.calls.Wait()
	require.Positive(t, all.succeeded.Load())
	require.Zero(t, all.shed.Load()+all.failed.Load())
}

func TestWithoutALimiterOverloadLeavesNoUsefulWork(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		s.Limiter = nil
		s.offer(3*capacity, 5*time.Second, time.Second)
		all := s.offer(3*capacity, 5*time.Second, time.Second)
		s.calls.Wait()
		require.Zero(t, all.succeeded.Load())
	})
}

func TestOverloadKeepsUsefulWork(t *testing.T) {
	longtest.SkipSlow(t)
	for _, row := range []struct {
		rate              int
		timeout, distance time.Duration
	}{
		{capacity * 5 / 4, time.Second, 20 * time.Millisecond},
		{capacity * 3, 2 * time.Second, 20 * time.Millisecond},
		{capacity * 3, 200 * time.Millisecond, 20 * time.Millisecond},
		{capacity * 3, time.Second, 600 * time.Millisecond},
		{capacity * 10, time.Second, 20 * time.Millisecond},
	} {
		t.Run(fmt.Sprint(row.rate, row.timeout, row.distance), func(t *testing.T) {
			run(t, func(t *testing.T, s *server) {
				s.distance = row.distance
				s.offer(row.rate, 8*time.Second, row.timeout)
				during := s.offer(row.rate, 10*time.Second, row.timeout)
				s.offer(capacity/2, time.Second+row.timeout, row.timeout)
				s.requireNoFailure(t, s.offer(capacity/2, 2*time.Second, row.timeout))

				require.Greater(t, during.succeeded.Load(), int64(10*capacity*8/10))
				require.Less(t, during.failed.Load(), during.shed.Load()/10)
			})
		})
	}
}

func TestCallersThatCancelBeforeTheirDeadlinesKeepUsefulWork(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		s.cancels = true
		s.offer(3*capacity, 5*time.Second, time.Second)
		during := s.offer(3*capacity, 5*time.Second, time.Second)
		s.calls.Wait()
		require.Greater(t, during.succeeded.Load(), int64(5*capacity*8/10))
	})
}

func TestADelayThatTheDeadlineOutlastsFailsNothing(t *testing.T) {
	const timeout = 5 * time.Second
	for name, delay := range map[string]func(*server) *tally{
		"burst": func(s *server) *tally {
			return s.offer(40*capacity, 100*time.Millisecond, timeout)
		},
		"election": func(s *server) *tally {
			s.change(func() { s.downTill = time.Now().Add(timeout * 8 / 10) })
			return s.offer(capacity/2, timeout, timeout)
		},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, s *server) {
				var impatient *tally
				s.calls.Go(func() { impatient = s.offer(20, timeout, 100*time.Millisecond) })
				s.requireNoFailure(t, delay(s))
				require.Positive(t, impatient.failed.Load())
			})
		})
	}
}

func TestCallersThatCancelDuringAnElectionFailNoOther(t *testing.T) {
	const timeout = 10 * time.Second
	run(t, func(t *testing.T, s *server) {
		s.cancelCalls(t, timeout)
		s.downTill = time.Now().Add(2 * time.Second)

		s.requireNoFailure(t, s.offer(capacity/2, 2*timeout, timeout))
	})
}

func TestALimitFromCancellationsIsLiftedBeforeDistantDeadlines(t *testing.T) {
	const timeout = 10 * time.Second
	run(t, func(t *testing.T, s *server) {
		require.NoError(t, s.call(timeout))
		s.distance = 400 * time.Millisecond // more than the target of the callers that cancel
		s.cancelCalls(t, timeout)

		s.requireNoFailure(t, s.offer(capacity/2, 2*timeout, timeout))
	})
}

func TestALongCallKeepsNoOtherWaiting(t *testing.T) {
	const timeout = 5 * time.Second
	run(t, func(t *testing.T, s *server) {
		defer s.admit(t, time.Minute).Discard()
		s.cancelCalls(t, timeout)
		s.downTill = time.Now().Add(2500 * time.Millisecond)

		s.requireNoFailure(t, s.offer(200, 100*time.Millisecond, timeout))
	})
}

func TestAnImpatientCallerLimitsNoOther(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		s.offer(capacity, 3*time.Second, 10*time.Millisecond)
		require.True(t, s.Limiting(true))

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for range 100 {
			ticket, err := s.Admit(ctx)
			require.NoError(t, err)
			defer ticket.Discard()
		}
	})
}

func TestOneCanceledCallWithALongDeadlineHoldsBackNoOther(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		s.calls.Go(func() { s.offer(3*capacity, 8*time.Second, time.Second) })

		// It is canceled during the collapse.
		time.Sleep(time.Second)
		canceled := s.admit(t, time.Minute)
		time.Sleep(1500 * time.Millisecond)
		canceled.Done(context.Canceled)

		time.Sleep(3 * time.Second)
		require.True(t, s.Limiting(true))

		began := time.Now()
		for range 100 {
			defer s.admit(t, time.Minute).Discard()
		}
		require.Zero(t, time.Since(began))
	})
}

func TestManyCanceledCallsWithLongDeadlinesOnlyDelayAPatientOne(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		s.cancels = true
		s.calls.Go(func() { s.offer(3*capacity, 10*time.Second, time.Second) })
		time.Sleep(5 * time.Second)

		for range 20 {
			s.calls.Go(func() {
				began := time.Now()
				s.admit(t, 30*time.Second).Discard()
				assert.Less(t, time.Since(began), 1500*time.Millisecond)
			})
			time.Sleep(73 * time.Millisecond)
		}
		require.Positive(t, s.monitor.Shed())
	})
}

func TestTopicsTakeTurns(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		s.calls.Go(func() { s.offer(3*capacity, 15*time.Second, time.Second) })
		time.Sleep(5 * time.Second)

		for range 200 {
			s.calls.Go(func() {
				ctx, cancel := context.WithTimeout(context.Background(), time.Second)
				defer cancel()
				deadline, _ := ctx.Deadline()

				ticket, err := s.AdmitInTurn(ctx, "quiet")
				if assert.NoError(t, err) {
					ticket.Done(s.serve(ctx, deadline))
				}
			})
			time.Sleep(43 * time.Millisecond)
		}
		require.Positive(t, s.monitor.Shed())
	})
}

func TestTheLimitDoesNotDependOnTheOrderOfCallsThatWereAdmittedTogether(t *testing.T) {
	const timeout, places = time.Second, 20
	var limits []float64
	for _, direction := range []int{1, -1} {
		run(t, func(t *testing.T, s *server) {
			s.cancelCalls(t, timeout)
			only := s.admit(t, timeout)

			tickets := make([]Ticket, places)
			for i := range tickets {
				s.calls.Go(func() { tickets[i] = s.admit(t, timeout) })
			}
			virtual.Sleep(0)
			s.timed.rule.limit = places // as at the end of a probe
			only.Discard()
			s.calls.Wait()

			slices.SortFunc(tickets, func(a, b Ticket) int { return direction * (a.call.load - b.call.load) })
			for _, ticket := range tickets {
				time.Sleep(30 * time.Millisecond)
				ticket.Done(nil)
			}
			limits = append(limits, s.timed.rule.limit)
		})
	}

	require.Equal(t, limits[0], limits[1])
	require.Less(t, limits[0], float64(places), "the last calls have taken longer than their target")
}

func TestWithNoSheddingOverloadIsOnlyListed(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		s.Limiter = NewMonitor(s.problems, true).NewLimiter(t.Context(), "the server")
		s.distance = 2 * time.Second
		for range 80 {
			s.NoteAvailable()
			s.offer(10, time.Second, time.Second)
			require.False(t, s.Limiting(true))
		}
		require.Len(t, s.problems.Own(), 1)
	})
}

func TestAnOutageIsNoOverload(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		s.downTill = time.Now().Add(10 * time.Second)
		s.offer(20, 5*time.Second, time.Second)

		var waited error
		s.calls.Go(func() { waited = s.call(time.Second) })
		s.offer(200, 3*time.Second, time.Second)
		require.Zero(t, s.monitor.Shed())

		s.offer(20, 1600*time.Millisecond, time.Second)
		s.requireNoFailure(t, s.offer(20, 3*time.Second, time.Second))
		require.ErrorIs(t, waited, errDown)
		require.ErrorIs(t, waited, context.DeadlineExceeded)
		require.NotErrorIs(t, waited, record.ErrOverloaded)
	})
}

func TestALimitThatDoesNotHelpIsLifted(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		s.offer(3*capacity, 5*time.Second, time.Second)
		s.change(func() { s.distance = 800 * time.Millisecond })
		s.offer(capacity/2, 15*time.Second, time.Second)
		s.requireNoFailure(t, s.offer(capacity/2, 5*time.Second, time.Second))
	})
}

func TestCallsThatHangAmongFastOnesLimitNothing(t *testing.T) {
	// A call that is as fast as usual ends a collapse by itself. A slower one only shows that it has overtaken the others.
	for _, slowdown := range []time.Duration{1, 5} {
		run(t, func(t *testing.T, s *server) {
			require.NoError(t, s.call(time.Second))
			s.distance *= slowdown

			s.calls.Go(func() {
				for range 500 {
					s.calls.Go(func() {
						ctx, cancel := context.WithTimeout(context.Background(), time.Second)
						defer cancel()
						ticket, _ := s.Admit(ctx)
						<-ctx.Done()
						ticket.Done(ctx.Err())
					})
					time.Sleep(10 * time.Millisecond)
				}
			})
			s.requireNoFailure(t, s.offer(10, 5*time.Second, time.Second))
		})
	}
}

func TestOnlyLastingOverloadIsAProblem(t *testing.T) {
	run(t, func(t *testing.T, s *server) {
		s.offer(2*capacity, 5*time.Second, time.Second)
		time.Sleep(time.Minute)
		s.offer(2*capacity, 5*time.Second, time.Second)
		require.Positive(t, s.monitor.Shed())
		require.Empty(t, s.problems.Own())

		s.offer(2*capacity, time.Minute, time.Second)
		require.Len(t, s.problems.Own(), 1)

		time.Sleep(lapse + 2*time.Second)
		require.Empty(t, s.problems.Own())
	})
}

func TestOnlyManyAbandonedCallsAreAProblem(t *testing.T) {
	for name, row := range map[string]struct {
		abandoned, succeeded int // per second
		waited               time.Duration
		problems             int
	}{
		"all":               {20, 0, time.Second, 1},
		"half":              {20, 20, time.Second, 1},
		"a small share":     {20, 200, time.Second, 0},
		"one caller":        {1, 0, time.Second, 0},
		"impatient callers": {20, 0, onset / 2, 0},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, s *server) {
				for range 80 {
					for range row.abandoned {
						s.monitor.NoteAbandoned("the server", row.waited)
					}
					for range row.succeeded {
						s.monitor.NoteSuccess()
					}
					time.Sleep(time.Second)
				}
				require.Len(t, s.problems.Own(), row.problems)
				require.Zero(t, s.monitor.Shed())

				time.Sleep(lapse)
				require.Empty(t, s.problems.Own())
			})
		})
	}
}

func TestAWaitInAPartKeepsTheSharedLimitUnlessOtherCallsAreFast(t *testing.T) {
	const timeout = 2 * time.Second
	for name, row := range map[string]struct {
		others  time.Duration // the latency of the calls for other parts
		timeout time.Duration // of the calls for the full part
		keeps   bool
	}{
		"all parts are slow":          {timeout / 4, timeout, true},
		"the other parts are healthy": {2 * time.Millisecond, timeout, false},
		"patient calls do not wait":   {timeout / 4, 10 * timeout, false},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(t *testing.T, shared *server) {
				r := &shared.timed.rule
				succeed := func(took time.Duration) {
					r.relax(time.Now())
					c := r.begin(time.Now(), timeout)
					time.Sleep(took)
					r.end(c)
					r.succeeded(c, time.Now())
				}

				part := &server{Limiter: shared.monitor.NewLimiter(t.Context(), "a part")}
				succeed(time.Millisecond)
				part.cancelCalls(t, timeout)
				shared.cancelCalls(t, timeout)
				part.timed.rule.limited = part.timed.rule.places()

				for range 20 {
					ctx, cancel := context.WithTimeout(t.Context(), row.timeout)
					shared.NoteWaitIn(ctx, part.Limiter)
					cancel()

					succeed(row.others)
					time.Sleep(timeout/4 - row.others)
				}
				require.Equal(t, row.keeps, r.limit > 0)
			})
		})
	}
}
