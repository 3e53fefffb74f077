package scan_test

import (
	"context"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/kv"
)

// rateOf returns the calls per second of 256 callers, each call with a deadline of its own.
func rateOf(b *testing.B, call func(context.Context) error) float64 {
	var calls atomic.Int64
	var callers sync.WaitGroup
	began := time.Now()
	for range 256 {
		callers.Go(func() {
			for ok := true; ok && time.Since(began) < 100*time.Millisecond; calls.Add(1) {
				ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
				ok = assert.NoError(b, call(ctx))
				cancel()
			}
		})
	}
	callers.Wait()
	return float64(calls.Load()) / time.Since(began).Seconds()
}

// BenchmarkWaitCaughtUp compares WaitCaughtUp on one partition with a linearizable Get. The two
// alternate, so that other load on the machine affects both.
func BenchmarkWaitCaughtUp(b *testing.B) {
	f := &fixture{Fixture: feature.Start(b, 3)}
	f.Allow(time.Hour)
	f.Create("orders", stele.TopicConfig{})
	f.write("orders", 1, 0)

	measure := func(name string, node *stele.Node) {
		store, err := kv.Open(f.Ctx, node, "store", kv.Config{})
		require.NoError(b, err)
		f.OK(store.Put(f.Ctx, "key", []byte("value")))
		v := f.viewOn(node, allOrders)
		defer v.Close()

		b.Run(name, func(b *testing.B) {
			var waits, gets float64
			for b.Loop() {
				waits += rateOf(b, v.WaitCaughtUp)
				gets += rateOf(b, func(ctx context.Context) error { return feature.ErrOf(store.Get(ctx, "key")) })
			}
			b.ReportMetric(waits/float64(b.N), "waits/s")
			b.ReportMetric(gets/float64(b.N), "gets/s")
			b.ReportMetric(waits/gets, "waits/get")
		})
	}
	measure("node=0", f.Node(0))
	measure("node=1", f.Node(1))
	measure("node=2", f.Node(2))
	measure("client", f.Connect())
}
