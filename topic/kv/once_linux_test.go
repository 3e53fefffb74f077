package kv_test

import (
	"context"
	"fmt"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/kv"
)

// BenchmarkHandlers reports the CPU time of the whole process for each record that a group adds to one of 1,000 keys, and
// the bytes of keys and values that the marks leave. The cluster has three nodes with disks in memory.
func BenchmarkHandlers(b *testing.B) {
	count := func(_ context.Context, tx *kv.Tx, r stele.ConsumerRecord) error {
		return tx.Add(kv.Add(fmt.Sprint("total/", int64(r.Offset%1000)), 1))
	}

	b.Run("OnceEach", func(b *testing.B) {
		benchmarkHandler(b, func(ctx context.Context, store *kv.Store, records []stele.ConsumerRecord) {
			require.NoError(b, store.OnceEach(ctx, records, "count", count))
		})
	})
	b.Run("Consumer", func(b *testing.B) {
		benchmarkHandler(b, func(ctx context.Context, store *kv.Store, records []stele.ConsumerRecord) {
			for _, r := range records {
				require.NoError(b, store.Consumer(count)(ctx, r))
			}
		})
	})
}

func benchmarkHandler(b *testing.B, handle func(context.Context, *kv.Store, []stele.ConsumerRecord)) {
	f := feature.Start(b, 3, func(c *stele.Config) { c.SegmentBytes = 0 })
	f.Allow(time.Hour)
	f.Create("events", stele.TopicConfig{Partitions: 1})
	for left := b.N; left > 0; left -= 10_000 {
		f.Write("events", 0, make([]stele.Record, min(left, 10_000))...)
	}

	store, err := kv.Open(f.Ctx, f.Current(), "totals", kv.Config{})
	require.NoError(b, err)
	consumer, err := f.Current().NewConsumer(f.Ctx, stele.ConsumerConfig{Group: "totals", Topics: []string{"events"}})
	require.NoError(b, err)
	defer consumer.Close(f.Ctx)

	cpu := func() time.Duration {
		var usage syscall.Rusage
		require.NoError(b, syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
		return time.Duration(usage.Utime.Nano() + usage.Stime.Nano())
	}

	b.ResetTimer()
	before := cpu()
	for left := b.N; left > 0; {
		records, err := consumer.Poll(f.Ctx)
		require.NoError(b, err)
		handle(f.Ctx, store, records)
		require.NoError(b, consumer.Commit(f.Ctx))
		left -= len(records)
	}
	b.ReportMetric(float64((cpu()-before).Microseconds())/float64(b.N), "cpu-µs/record")
	b.StopTimer()

	size := 0
	for e, err := range store.All(f.Ctx, "_stele/") {
		require.NoError(b, err)
		size += len(e.Key) + len(e.Value)
	}
	b.ReportMetric(float64(size), "bytes-of-marks")
}
