package lease_test

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/lease"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/service"
)

// A drainer handles the records of the topic "jobs" until ctx ends, and then drains for 10 s.
type drainer func(ctx context.Context, f *feature.Fixture, handle func(context.Context) error)

func work(ctx context.Context, f *feature.Fixture, handle func(context.Context) error) {
	q, err := f.Node(0).OpenQueue(ctx, "jobs", "q")
	if assert.NoError(f, err) {
		assert.NoError(f, q.Work(ctx, queue.WorkConfig{}, func(ctx context.Context, _ stele.QueueMessage) error { return handle(ctx) }))
	}
}

// A derive makes the context of a service's Start or Stop from that of the lease.
type derive func(context.Context) context.Context

func same(ctx context.Context) context.Context { return ctx }

func fresh(context.Context) context.Context { return context.Background() }

func inService(start, stop derive, register func(*service.Service, func(context.Context) error)) drainer {
	return func(ctx context.Context, f *feature.Fixture, handle func(context.Context) error) {
		s, err := service.Start(start(ctx), f.Node(0), service.Config{}, func(_ context.Context, s *service.Service) error {
			register(s, handle)
			return nil
		})
		if assert.NoError(f, err) {
			<-ctx.Done()
			assert.NoError(f, s.Stop(stop(ctx)))
		}
	}
}

func serviceWork(s *service.Service, handle func(context.Context) error) {
	s.Work("jobs", "q", 1, func(ctx context.Context, _ stele.QueueMessage) error { return handle(ctx) })
}

var drainers = map[string]drainer{
	"Queue.Work":                work,
	"Service.Work, fresh Start": inService(fresh, context.WithoutCancel, serviceWork),
	"Service.Work, fresh Stop":  inService(same, fresh, serviceWork),
	"Service.Consume": inService(same, context.WithoutCancel, func(s *service.Service, handle func(context.Context) error) {
		cfg := stele.ConsumerConfig{Group: "g", Topics: []string{"jobs"}}
		s.Consume(cfg, func(ctx context.Context, _ stele.ConsumerRecord) error { return handle(ctx) })
	}),
}

// An endless is a handler that returns only when its context ends.
type endless struct {
	began chan struct{}
	ended chan error // the cause
}

// newEndless also creates the queue "q" of the topic "jobs", with one job.
func newEndless(f *feature.Fixture) endless {
	f.Create("jobs", stele.TopicConfig{Partitions: 1})
	f.Write("jobs", 0, feature.Words("job")...)
	f.OK(f.Node(0).CreateQueue(f.Ctx, "jobs", "q", stele.QueueConfig{}))
	return endless{began: make(chan struct{}, 1), ended: make(chan error, 1)}
}

func (e endless) handle(ctx context.Context) error {
	e.began <- struct{}{}
	<-ctx.Done()
	e.ended <- context.Cause(ctx)
	return ctx.Err()
}

func TestOnlyALostLeaseEndsADrain(t *testing.T) {
	longtest.SkipSlow(t)
	const ttl = 2 * time.Second
	for call, drain := range drainers {
		for name, c := range map[string]struct{ stops, loses bool }{
			"lost":                  {loses: true},
			"lost during the drain": {stops: true, loses: true},
			"an ordinary stop":      {stops: true},
		} {
			t.Run(call+"/"+name, func(t *testing.T) {
				feature.Run(t, 1, func(f *feature.Fixture) {
					t := f.TB.(*testing.T)
					s := open(t, f.Node(0))
					handler := newEndless(f)

					ctx, stop := context.WithCancel(f.Ctx)
					var holder sync.WaitGroup
					defer holder.Wait()
					defer stop()
					holder.Go(func() {
						_ = s.Run(ctx, "a", lease.Options{TTL: ttl}, func(ctx context.Context, _ lease.Token) error {
							drain(ctx, f, handler.handle)
							stop() // or Run would call it again
							return nil
						})
					})
					<-handler.began

					began := time.Now()
					if c.stops {
						stop()
						time.Sleep(time.Second)
					}
					if !c.loses {
						require.ErrorIs(t, <-handler.ended, context.Canceled)
						require.InDelta(t, 10*time.Second, time.Since(began), float64(time.Millisecond))
						return
					}

					require.Empty(t, handler.ended)
					f.OK(s.Break(s.ctx, "a", lease.BreakOptions{}))
					s.acquire("a")
					require.Len(t, handler.ended, 1, "the handler runs beside the next holder")
					require.ErrorIs(t, <-handler.ended, lease.ErrLost)
				})
			})
		}
	}
}

func TestTheEndOfAnyEnclosingLeaseEndsADrain(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		t := f.TB.(*testing.T)
		s := open(t, f.Node(0))
		handler := newEndless(f)
		outer := s.acquire("outer")

		var holder sync.WaitGroup
		defer holder.Wait()
		holder.Go(func() {
			_ = s.Run(outer.Context(), "inner", long, func(ctx context.Context, _ lease.Token) error {
				work(ctx, f, handler.handle)
				return nil
			})
		})
		<-handler.began

		began := time.Now()
		require.NoError(t, outer.Release(s.ctx))
		require.ErrorIs(t, <-handler.ended, lease.ErrReleased)
		require.Less(t, time.Since(began), time.Second)
	})
}
