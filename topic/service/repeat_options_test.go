package service

import (
	"context"
	"io"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/schedule/recurring"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/auth"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/topictest"
)

func slowTicks(cfg *stele.Config) { cfg.Tick = 250 * time.Millisecond } // hours pass cheaply

// A runLog records the calls of a job's handler.
type runLog struct {
	mu            sync.Mutex
	dues          []time.Time
	running, most int
}

func (l *runLog) around(handle func(ctx context.Context, n int) error) func(context.Context, time.Time) error {
	return func(ctx context.Context, due time.Time) error {
		l.mu.Lock()
		n := len(l.dues)
		l.dues = append(l.dues, due)
		l.running++
		l.most = max(l.most, l.running)
		l.mu.Unlock()
		defer func() {
			l.mu.Lock()
			defer l.mu.Unlock()
			l.running--
		}()
		return handle(ctx, n)
	}
}

func (l *runLog) read() (dues []time.Time, mostAtOnce int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.Clone(l.dues), l.most
}

func taking(d time.Duration) func(context.Context, int) error {
	return func(ctx context.Context, _ int) error {
		select {
		case <-time.After(d):
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// startJob runs the job "job" on a node until the test ends, and waits until it is declared.
func startJob(f *feature.Fixture, node int, rule string, cfg RepeatConfig, handle func(context.Context, time.Time) error) (*Service, *stele.Queue) {
	f.Via = node
	s := mustStart(f, Config{}, func(s *Service) { s.RepeatWith("job", rule, cfg, handle) })
	f.Cleanup(func() { require.NoError(f, s.Stop(context.Background())) })
	return s, jobQueue(f, "job")
}

func jobQueue(f *feature.Fixture, name string) (q *stele.Queue) {
	f.Until("the job's queue", func() bool {
		var err error
		q, err = f.Current().OpenQueue(f.Ctx, recurring.JobOf(name).Topic(), name)
		return err == nil
	})
	return q
}

func lastRunOf(f *feature.Fixture, s *Service, name string) recurring.Run {
	run, err := (&repeater{service: s, job: recurring.JobOf(name)}).lastRun(f.Ctx)
	require.NoError(f, err)
	return run
}

func TestALongJobNeedsATimeoutAndIsToldSo(t *testing.T) {
	longtest.Skip(t)
	feature.Run(t, 1, func(f *feature.Fixture) {
		f.Allow(3 * time.Hour)
		const rule = "1 0 * * *" // virtual time starts at midnight
		nightly := func(ctx context.Context, _ time.Time) error { return taking(70*time.Minute)(ctx, 0) }
		s := mustStart(f, Config{}, func(s *Service) {
			s.RepeatWith("default", rule, RepeatConfig{}, nightly)
			s.RepeatWith("short", rule, RepeatConfig{Timeout: 50 * time.Minute}, nightly)
			s.RepeatWith("enough", rule, RepeatConfig{Timeout: 2 * time.Hour, NoOverlap: true, LatestOnly: true}, nightly)
		})
		defer s.Stop(f.Ctx)
		time.Sleep(72 * time.Minute)
		require.Equal(f, "canceled by the job's Timeout after 1h0m0s: context canceled", lastRunOf(f, s, "default").Error)
		require.Equal(f, "canceled by the job's Timeout after 50m0s: context canceled", lastRunOf(f, s, "short").Error)
		run := lastRunOf(f, s, "enough")
		require.Empty(f, run.Error)
		require.Equal(f, 70*time.Minute, run.Took)
		status, err := jobQueue(f, "enough").Status(f.Ctx)
		require.NoError(f, err)
		require.Equal(f, []int64{1, 0}, []int64{status.Acked, status.Depth})
	}, slowTicks)
}

func TestLatestOnlyRunsOnceAfterAPause(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		var log runLog
		_, q := startJob(f, 0, "@every 2s", RepeatConfig{LatestOnly: true}, log.around(taking(0)))
		require.NoError(f, q.Pause(f.Ctx))
		before, _ := log.read()
		latest := time.Now().Truncate(2 * time.Second).Add(60 * 2 * time.Second).UTC()
		time.Sleep(time.Until(latest) + 500*time.Millisecond)
		require.NoError(f, q.Resume(f.Ctx))
		time.Sleep(time.Second)
		dues, _ := log.read()
		require.Equal(f, []time.Time{latest}, dues[len(before):])
		status, err := q.Status(f.Ctx)
		require.NoError(f, err)
		require.Zero(f, status.Depth)
	}, func(cfg *stele.Config) { cfg.Tick = 200 * time.Millisecond })
}

func TestLatestOnlyDropsStaleRetriesButNoRedrive(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		var log runLog
		_, q := startJob(f, 0, "@every 10s", RepeatConfig{LatestOnly: true}, log.around(func(_ context.Context, n int) error {
			switch n {
			case 0:
				return queue.Permanent(io.EOF)
			case 1:
				return queue.RetryAfter(15*time.Second, io.EOF)
			}
			return nil
		}))
		at := func(n time.Duration) time.Time {
			return time.Date(virtual.Year, 1, 1, 0, 0, 0, 0, time.UTC).Add(n * 10 * time.Second)
		}
		time.Sleep(time.Until(at(3)) + 7*time.Second)
		require.NoError(f, q.Pause(f.Ctx))
		time.Sleep(5 * time.Second)
		f.OK(q.Redrive(f.Ctx)) // between two occurrences that wait
		time.Sleep(10 * time.Second)
		require.NoError(f, q.Resume(f.Ctx))
		time.Sleep(time.Second)
		dues, _ := log.read()
		require.Equal(f, []time.Time{at(1), at(2), at(3), at(1), at(5)}, dues)
	})
}

func TestNoOverlapRunsInOrderThroughADeployAndACut(t *testing.T) {
	longtest.SkipSlow(t)
	feature.Run(t, 3, func(f *feature.Fixture) {
		f.Allow(time.Hour)
		var log runLog
		var services [3]*Service
		for i := range services {
			services[i], _ = startJob(f, i, "@every 2s", RepeatConfig{NoOverlap: true}, log.around(func(ctx context.Context, n int) error {
				if n == 8 {
					f.Partition(i)
					return taking(time.Hour)(ctx, n)
				}
				return taking(5*time.Second)(ctx, n)
			}))
		}
		time.Sleep(20 * time.Second)
		holder := slices.IndexFunc(services[:], func(s *Service) bool { return s.Node.Name() == lastRunOf(f, s, "job").Node })
		require.NoError(f, services[holder].Stop(f.Ctx))
		time.Sleep(80 * time.Second)
		f.Heal()
		dues, most := log.read()
		require.Equal(f, 1, most)
		require.Greater(f, len(dues), 11, "the third node has continued")
		for i, due := range dues[:9] {
			require.Equal(f, dues[0].Add(time.Duration(i)*2*time.Second), due)
		}
		require.Contains(f, dues[9:], dues[8], "the run that was cut off is repeated")
	})
}

func TestNoOverlapWaitsForARunThatIgnoresItsTimeout(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		var log runLog
		s, q := startJob(f, 0, "@every 5s", RepeatConfig{NoOverlap: true, Timeout: time.Second}, log.around(func(_ context.Context, n int) error {
			if n == 0 {
				time.Sleep(40 * time.Second)
			}
			return nil
		}))
		time.Sleep(57 * time.Second)
		_, most := log.read()
		require.Equal(f, 1, most)
		status, err := q.Status(f.Ctx)
		require.NoError(f, err)
		require.Equal(f, []int64{0, 0}, []int64{status.Depth, status.DeadLettered}, "waiting uses up no attempt")
		require.Empty(f, lastRunOf(f, s, "job").Error)
	})
}

func TestTheLastRunCountsOnlyFailures(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		var log runLog
		s, _ := startJob(f, 0, "@every 10s", RepeatConfig{LatestOnly: true}, log.around(func(_ context.Context, n int) error {
			if n < 2 {
				panic("at night")
			}
			return queue.Snooze(time.Hour)
		}))
		time.Sleep(35 * time.Second)
		run := lastRunOf(f, s, "job")
		require.Contains(f, run.Error, "at night")
		require.Equal(f, 2, run.Failures)
	})
	for _, c := range []struct {
		err, cause error
		counts     bool
	}{{io.EOF, nil, true}, {queue.Snooze(0), nil, false}, {queue.RetryAfter(0, nil), nil, true}, {io.EOF, context.Canceled, false}} {
		_, counts := describeFailure(c.err, c.cause, time.Second)
		require.Equal(t, c.counts, counts, "%+v", c)
	}
	first := recurring.Run{Due: time.Unix(1, 0).UTC(), Started: time.Unix(2, 0).UTC(), Took: time.Second, Node: "a"}.Failed("x", recurring.Run{})
	const golden = `{"due":"1970-01-01T00:00:01Z","started":"1970-01-01T00:00:02Z","took":1000000000,"node":"a","error":"x","failures":1,"failing":1000000000}`
	value, err := first.Encode()
	require.NoError(t, err)
	require.Equal(t, golden, string(value))
	require.Equal(t, first, recurring.Decode(value))
	require.Zero(t, recurring.Decode([]byte(`{"failures":1,"node":2}`)))
}

func TestRepeatWithChecksItsOptionsAndRights(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		withCfg := func(cfg RepeatConfig) func(*Service) {
			return func(s *Service) {
				s.RepeatWith("job", "@daily", cfg, func(context.Context, time.Time) error { return nil })
			}
		}
		var (
			mu     sync.Mutex
			denied auth.Access
		)
		c := topictest.Start(t, 1, func(cfg *stele.Config) {
			cfg.Authorize = func(_ context.Context, a auth.Access) bool {
				mu.Lock()
				defer mu.Unlock()
				return denied != auth.Access{Operation: a.Operation, Topic: a.Topic, Queue: a.Queue, StoreKind: a.StoreKind}
			}
		})
		require.ErrorAs(t, startAndStop(t.Context(), c.Node(0), withCfg(RepeatConfig{Timeout: -1})), new(*stele.InvalidError))
		client, all := c.Connect(), withCfg(RepeatConfig{NoOverlap: true, LatestOnly: true})
		require.NoError(t, startAndStop(t.Context(), client, all))
		for _, a := range []auth.Access{
			{Operation: auth.Write, StoreKind: "kv"}, {Operation: auth.Write, StoreKind: "lease"}, {Operation: auth.Read, Topic: "recurring.job"},
		} {
			mu.Lock()
			denied = a
			mu.Unlock()
			time.Sleep(2 * time.Second) // until the node has forgotten what it allowed
			require.ErrorAs(t, startAndStop(t.Context(), client, all), new(*stele.DeniedError), "%+v", a)
		}
	})
}
