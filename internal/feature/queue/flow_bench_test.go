package queue_test

import (
	"context"
	"fmt"
	"runtime"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/queue"
)

func liveHeap() float64 {
	runtime.GC()
	runtime.GC() // the first leaves the contents of pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return float64(m.HeapAlloc)
}

// One operation is one empty job from the front of a backlog, with three replicas and 64 workers on one node.
// The limits never bind. The tenants' jobs are mixed, or each tenant's are together in the log.
func BenchmarkFlow(b *testing.B) {
	limits := stele.QueueConfig{TenantHeader: "tenant", Concurrency: 4096, TenantConcurrency: 4096, Rate: 1e6, TenantRate: 1e6}
	ordered := limits
	ordered.OrderByKey = true

	for _, c := range []struct {
		name          string
		cfg           stele.QueueConfig
		jobs, tenants int
	}{
		{"plain", stele.QueueConfig{}, 100_000, 1000},
		{"mixed", limits, 100_000, 100},
		{"mixed", limits, 100_000, 1000},
		{"mixed", limits, 1_000_000, 1000},
		{"mixed", limits, 1_000_000, 100_000},
		{"ordered", ordered, 100_000, 1000},
		{"ordered", ordered, 1_000_000, 1000},
		{"together", limits, 1_000_000, 100},
		{"together", limits, 1_000_000, 1000},
		{"together", limits, 1_000_000, 10_000},
		{"together", limits, 1_000_000, 100_000},
	} {
		b.Run(fmt.Sprintf("%s/jobs=%d/tenants=%d", c.name, c.jobs, c.tenants), func(b *testing.B) {
			if b.N == 1 {
				return // the trial run would cost as much as the real one
			}

			f := newFixture(b, onLoopback(b, 3, 0)[0], stele.TopicConfig{}, stele.QueueConfig{})
			jobs := max(c.jobs, b.N)
			f.fill(jobs, func(i int) stele.Record {
				tenant := i % c.tenants
				if c.name == "together" {
					tenant = i / (jobs / c.tenants)
				}
				return jobOf(strconv.Itoa(tenant), "", strconv.Itoa(i))
			})

			heap, began := liveHeap(), time.Now()
			require.NoError(b, f.q.SetConfig(f.ctx, c.cfg))
			f.Until("the backlog is indexed", func() bool {
				why, err := f.q.Explain(f.ctx, 0, stele.Offset(jobs-1))
				return err == nil && why.Reason == queue.WaitsForWorker
			})
			indexing := time.Since(began)
			heap = liveHeap() - heap

			var done atomic.Int64
			finished := make(chan struct{})
			b.ResetTimer()
			stop := f.working(f.q, queue.WorkConfig{Workers: 64}, func(context.Context, stele.QueueMessage) error {
				if done.Add(1) == int64(b.N) {
					close(finished)
				}
				return nil
			})
			<-finished
			b.StopTimer()
			stop()

			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds(), "jobs/s")
			b.ReportMetric(heap/float64(jobs), "index-B/job")
			b.ReportMetric(float64(indexing)/float64(jobs), "index-ns/job")
		})
	}
}
