package queue_test

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
)

// A cost is what the process allocates per delivery.
type cost struct{ bytes, objects float64 }

func measure(deliveries int, f func()) cost {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return cost{float64(after.TotalAlloc-before.TotalAlloc) / float64(deliveries), float64(after.Mallocs-before.Mallocs) / float64(deliveries)}
}

// queues returns n queues of "tasks", the first of which is f.q.
func (f *fixture) queues(n int) []*fixture {
	all := []*fixture{f}
	for i := 1; i < n; i++ {
		other := *f
		var err error
		other.q, err = f.node.CreateQueue(f.ctx, "tasks", fmt.Sprint(i), stele.QueueConfig{})
		require.NoError(f, err)
		all = append(all, &other)
	}
	return all
}

// oneByOne measures tasks that are each produced when the workers are idle.
func (f *fixture) oneByOne(workers int) cost {
	const n = 100
	var handled atomic.Int64
	defer f.work(workers, func(context.Context, stele.QueueMessage) error { handled.Add(1); return nil })()
	p, err := f.node.NewProducer(stele.ProducerConfig{})
	require.NoError(f, err)
	defer p.Close(f.ctx)
	time.Sleep(time.Second) // idle partitions go to sleep
	return measure(n, func() {
		for i := range int64(n) {
			f.ok(p.ProduceTo(f.ctx, "tasks", 0, stele.Record{}))
			for synctest.Wait(); handled.Load() <= i; synctest.Wait() {
				time.Sleep(time.Millisecond)
			}
		}
	})
}

// backlogs measures n queues that work through batches of 900 kB. If apart, each
// begins in another batch.
func (f *fixture) backlogs(n int, apart bool) cost {
	const batch, rounds = 900, 10
	all := f.queues(n)
	for i, q := range all {
		if i == 0 || apart {
			require.NoError(f, q.q.Replay(f.ctx, stele.FromEnd()))
			f.produce(0, slices.Repeat([]stele.Record{{Value: make([]byte, 1000)}}, batch)...)
		}
	}
	round := func() {
		for _, q := range all {
			require.NoError(f, q.q.Ack(f.ctx, q.receive(1)...))
		}
	}
	round() // the cache finds each queue's share
	round()
	round()
	return measure(rounds*n, func() {
		for range rounds {
			round()
		}
	})
}

func TestCostOfADeliveryDoesNotGrow(t *testing.T) {
	longtest.SkipSlow(t)
	for _, c := range []struct {
		name string
		size int
		run  func(f *fixture, n int) cost
	}{
		{"queues together", 4, func(f *fixture, n int) cost { return f.backlogs(n, false) }},
		{"queues apart", 4, func(f *fixture, n int) cost { return f.backlogs(n, true) }},
		{"idle queues", 4, func(f *fixture, n int) cost {
			const tasks = 100
			f.produce(0, numbered(0, tasks)...)
			for _, q := range f.queues(n)[1:] {
				require.NoError(f, q.q.Replay(f.ctx, stele.FromEnd()))
				defer q.work(1, func(context.Context, stele.QueueMessage) error { return nil })()
			}
			synctest.Wait()
			return measure(tasks, func() {
				for range tasks {
					require.NoError(f, f.q.Ack(f.ctx, f.receive(1)...))
					synctest.Wait()
				}
			})
		}},
		{"workers", 50, (*fixture).oneByOne},
		{"partitions", 8, func(f *fixture, n int) cost {
			f.ok(f.node.AddPartitions(f.ctx, "tasks", uint32(n)))
			return f.oneByOne(1)
		}},
		{"outstanding tasks", 400, func(f *fixture, n int) cost {
			f.produce(0, numbered(0, n)...)
			require.NoError(f, f.q.Nack(f.ctx, time.Hour, f.receive(n)...))
			return f.oneByOne(1)
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			if c.name == "queues apart" {
				longtest.Skip(t)
			}
			var costs [2]cost
			for i, n := range []int{c.size, 10 * c.size} {
				virtual.Test(t, func(t *testing.T) {
					// A checkpoint, which visits every partition, is not to fall into the measurement.
					node := topictest.Start(t, 1, func(cfg *stele.Config) { cfg.Tick, cfg.JournalBytes = 100*time.Millisecond, 64<<20 }).Node(0)
					costs[i] = c.run(newFixture(t, node, stele.TopicConfig{}, stele.QueueConfig{}), n)
				})
				t.Logf("%d: %.0f bytes in %.0f objects", n, costs[i].bytes, costs[i].objects)
			}
			require.Less(t, costs[1].bytes, 1.5*costs[0].bytes)
			require.Less(t, costs[1].objects, 1.2*costs[0].objects)
		})
	}
}
