//go:build integration

package clustertest

import (
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/send"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

// A job prepares work of size n, and returns a function that does it.
type job func(f *fixture, n int) (work func())

func (f *fixture) produce(topic string, records ...stele.Record) {
	p, err := f.Current().NewProducer(stele.ProducerConfig{})
	f.NoError(err)
	f.OK(p.Produce(f.Ctx, topic, records...))
	f.NoError(p.Close(f.Ctx))
}

func (f *fixture) awaitCount(topic string, n int) {
	f.Until("the records have arrived", func() bool {
		ranges, err := f.Current().Offsets(f.Ctx, topic)
		f.NoError(err)
		sum := 0
		for _, r := range ranges {
			sum += int(r.End)
		}
		return sum == n
	})
}

// series returns a job of many small writes to the topic "out".
func series(prepare func(*fixture) (write func())) job {
	return func(f *fixture, n int) func() {
		f.Create("out", stele.TopicConfig{})
		write := prepare(f)
		return func() {
			for range 10 * n {
				write()
				time.Sleep(time.Millisecond)
			}
			f.awaitCount("out", 10*n)
		}
	}
}

// delayed returns the work of copying n records to a child, whose delay keeps some of them waiting.
func (f *fixture) delayed(n, waiting int, value string) func() {
	const interval = 5 * time.Millisecond
	f.NoError(f.Current().Attach(f.Ctx, "in", "a", stele.AttachConfig{Delay: time.Duration(waiting) * interval}))
	f.produce("in", feature.Words("first")...) // waits for the copying to start
	f.awaitCount("a", 1)
	return func() {
		for range n {
			f.produce("in", feature.Words(value)...)
			time.Sleep(interval)
		}
		f.awaitCount("a", 1+n)
	}
}

var jobs = map[string]job{
	"transactions": series(func(f *fixture) func() {
		t := f.transactor(stele.TransactorConfig{})
		return func() {
			tx := t.Begin()
			f.NoError(tx.Produce(f.Ctx, "out", feature.Words("x")...))
			f.NoError(tx.Commit(f.Ctx))
		}
	}),
	"transactors": func(f *fixture, n int) func() {
		return func() {
			for range 5 * n {
				f.finish(f.begin(f.transactor(stele.TransactorConfig{}), "x"))
			}
		}
	},
	"partitions of a transaction": func(f *fixture, n int) func() {
		f.Create("wide", stele.TopicConfig{Partitions: uint32(n)})
		t := f.transactor(stele.TransactorConfig{})
		return func() {
			for range 3 {
				tx := t.Begin()
				f.NoError(tx.Produce(f.Ctx, "wide", feature.Keyed(feature.Count(0, 10*n))...))
				f.finish(tx)
			}
		}
	},
	"accepted records": series(func(f *fixture) func() { return func() { f.accept("out", "x") } }),
	"partitions of ingress": func(f *fixture, n int) func() {
		f.Create("wide", stele.TopicConfig{Partitions: uint32(n)})
		return func() {
			for _, r := range feature.Keyed(feature.Count(0, 10*n)) {
				d, err := f.Current().Accept(f.Ctx, "wide", r)
				f.NoError(err)
				f.NoError(d.Wait(f.Ctx)) // or scheduling would decide how many share a request
			}
		}
	},
	"delayed records": func(f *fixture, n int) func() { return f.delayed(10*n, 10, "x") },
	// A copy reads the waiting records, but no more than send.SmallRequest bytes unless they are
	// due. Both sizes of this job exceed that, so a longer delay must cost no more per record.
	"waiting records": func(f *fixture, n int) func() {
		return f.delayed(10*n, 2*n, strings.Repeat("x", send.SmallRequest/8))
	},
	"partitions of a child": func(f *fixture, n int) func() {
		f.Create("parent", stele.TopicConfig{Partitions: uint32(n)})
		f.Create("child", stele.TopicConfig{Partitions: uint32(n)})
		return func() {
			f.NoError(f.Current().Attach(f.Ctx, "parent", "child", stele.AttachConfig{}))
			f.produce("parent", feature.Keyed(feature.Count(0, 10*n))...)
			f.awaitCount("child", 10*n)
		}
	},
	"children": func(f *fixture, n int) func() {
		children := strings.Fields(feature.Count(0, n/5))
		for _, child := range children {
			f.Create(child, stele.TopicConfig{})
			f.NoError(f.Current().Attach(f.Ctx, "in", child, stele.AttachConfig{}))
		}
		return func() {
			for range 20 {
				f.produce("in", feature.Words("x")...)
				time.Sleep(20 * time.Millisecond)
			}
			for _, child := range children {
				f.awaitCount(child, 20)
			}
		}
	},
}

// Allocations stand for the work: every request, log entry and copy of state makes some.
// Timers and batching move the ratios by some tens of percent; a square would give 100.
func TestCostGrowsWithTheJob(t *testing.T) {
	cost := func(t *testing.T, prepare job, n int) (objects, bytes float64) {
		run(t, 1, func(f *fixture) {
			work := prepare(f, n)
			var before, after runtime.MemStats
			synctest.Wait()
			runtime.ReadMemStats(&before)
			work()
			synctest.Wait()
			runtime.ReadMemStats(&after)
			objects, bytes = float64(after.Mallocs-before.Mallocs), float64(after.TotalAlloc-before.TotalAlloc)
		})
		return objects, bytes
	}
	n := longtest.Pick(5, 30)
	for name, job := range jobs {
		t.Run(name, func(t *testing.T) {
			objects, bytes := cost(t, job, n)
			moreObjects, moreBytes := cost(t, job, 10*n)
			t.Logf("%.0f objects and %.0f bytes; at ten times the size, %.1f and %.1f times that", objects, bytes, moreObjects/objects, moreBytes/bytes)
			require.Less(t, moreObjects/objects, 18.0)
			require.Less(t, moreBytes/bytes, 25.0)
		})
	}
}
