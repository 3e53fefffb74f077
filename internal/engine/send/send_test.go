package send

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

const timeout = 10 * time.Second

// batches is a Source of batches that cannot be split.
type batches struct {
	left, size int
	send       func(context.Context) error
}

func (b *batches) Next(int) (Request, error) {
	if b.left == 0 {
		return Request{}, nil
	}
	return Request{Bytes: b.size, Send: func(ctx context.Context) error {
		err := b.send(ctx)
		if err == nil {
			b.left--
		}
		return err
	}}, nil
}

// A gauge records the peak of the requests in flight, each of which takes delay.
type gauge struct {
	delay     time.Duration
	mu        sync.Mutex
	now, peak int
}

func (g *gauge) add(n int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.now += n
	g.peak = max(g.peak, g.now)
}

func (g *gauge) send(ctx context.Context) error {
	g.add(1)
	defer g.add(-1)
	return clock.Sleep(ctx, g.delay, nil)
}

func TestUnresponsiveDestination(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s, stuck := New(timeout), &gauge{delay: time.Hour}
		s.SetBudget(4 << 20)
		core, logs := observer.New(zap.WarnLevel)
		ctx, cancel := context.WithCancel(t.Context())
		var streams sync.WaitGroup
		start := func(n int) {
			for range n {
				streams.Go(func() {
					s.Run(ctx, Stream{Source: &batches{1, 1 << 20, stuck.send}, Topic: "stuck", Logger: zap.New(core)})
				})
			}
			synctest.Wait()
		}
		took := func(topic string, size int) time.Duration {
			began := time.Now()
			s.Run(ctx, Stream{Source: &batches{1, size, new(gauge).send}, Topic: topic})
			return time.Since(began)
		}
		start(32)
		require.Zero(t, took("other", 16<<20), "another topic, with a batch beyond its budget")
		require.Zero(t, took("stuck", SmallRequest), "a small batch for an available partition")
		require.Less(t, took("stuck", 1<<20), timeout, "a large one waits less than one timeout for 32 others")

		start(68)
		time.Sleep(5 * time.Minute)
		cancel()
		streams.Wait()
		require.LessOrEqual(t, stuck.peak, 4*11)
		require.NotZero(t, logs.Len())
		require.LessOrEqual(t, logs.Len(), 5, "one warning per topic and minute")
		require.Empty(t, s.budgets)
	})
}

func TestManyUnresponsiveTopics(t *testing.T) {
	const topics, budget = 30, 4
	virtual.Test(t, func(t *testing.T) {
		s, stuck := New(timeout), &gauge{delay: time.Hour}
		s.SetBudget(budget << 20)
		ctx, cancel := context.WithCancel(t.Context())
		var streams sync.WaitGroup
		for i := range 16 * topics {
			streams.Go(func() {
				s.Run(ctx, Stream{Source: &batches{1, 1 << 20, stuck.send}, Topic: fmt.Sprint(i % topics), Logger: zap.NewNop()})
			})
		}
		for range 10 {
			time.Sleep(7 * time.Second)
			began := time.Now()
			s.Run(ctx, Stream{Source: &batches{3, 16 << 20, new(gauge).send}, Topic: "healthy"})
			assert.Zero(t, time.Since(began))
		}
		cancel()
		streams.Wait()
		require.LessOrEqual(t, stuck.peak, nodeBudgets*budget+topics)
		require.Zero(t, s.inFlight)
	})
}

func TestBudgetBoundsResponsiveDestination(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s, g := New(timeout), &gauge{delay: 10 * time.Millisecond}
		s.SetBudget(4 << 20)
		var streams sync.WaitGroup
		for range 50 {
			streams.Go(func() { s.Run(t.Context(), Stream{Source: &batches{5, 2 << 20, g.send}, Topic: "t"}) })
		}
		streams.Wait()
		require.Equal(t, 2, g.peak)
	})
}

func TestGroupRunsAgainAfterALateWake(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var opened, failures atomic.Uint64
		g := Group[int]{Life: t.Context(), Sender: New(timeout), Go: func(f func()) bool { go f(); return true }}
		g.Open = func(key int) Stream {
			first := opened.Add(1) == 1
			return Stream{Failures: &failures, Source: &batches{1, 1, func(context.Context) error {
				if first && failures.Load() == 0 {
					g.Wake(key)
					return errors.New("unavailable")
				}
				return nil
			}}}
		}
		g.Wake(7)
		time.Sleep(time.Second)
		synctest.Wait()
		require.EqualValues(t, 2, opened.Load())
		require.EqualValues(t, 1, failures.Load())
		require.Empty(t, g.woken)
	})
}

func TestQuotaLeavesSpaceForOtherTopics(t *testing.T) {
	const size = 1 << 10
	q := Quota{Limit: 64 << 20, Share: 0.5}
	var total int64
	for _, want := range []int64{32 << 20, 16 << 20, 8 << 20} {
		u := Usage{Total: total}
		for q.Admits(u, size) {
			u = Usage{u.Total + size, u.Topic + size, u.Partition + size}
		}
		require.Equal(t, want, u.Topic)
		u.Partition, total = 0, u.Total
		require.True(t, q.Admits(u, size), "a small batch for another partition")
		require.False(t, q.Admits(u, 1<<20), "a large one")
	}
}
