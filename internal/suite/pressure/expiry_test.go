//go:build integration

package pressure

import (
	"context"
	"fmt"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/producer"
	"github.com/stelelog/stele/internal/testkit/feature"
)

// BenchmarkExpiry ends the contexts of queued calls. The time per call must not grow with their number.
func BenchmarkExpiry(b *testing.B) {
	for _, calls := range []int{6_000, 60_000} {
		b.Run(fmt.Sprint(calls), func(b *testing.B) {
			f := feature.Start(b, 1)
			f.Create(orders, stele.TopicConfig{})
			p, err := f.Connect().NewProducer(stele.ProducerConfig{MaxBufferedBytes: 1 << 30})
			require.NoError(b, err)
			(*producer.Producer)(p).WithdrawOnCancel()
			f.OK(p.Produce(f.Ctx, orders, stele.Record{}))
			f.Kill(0)

			for b.Loop() {
				var ended sync.WaitGroup
				ended.Add(calls)

				cancels := make([]context.CancelFunc, calls)
				for i := range calls {
					var ctx context.Context
					ctx, cancels[i] = context.WithCancel(context.Background())
					p.ProduceAsync(ctx, orders, stele.Record{}, func(stele.Position, error) { ended.Done() })
				}

				for _, cancel := range cancels {
					cancel()
				}
				ended.Wait()
			}
			b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*calls), "ns/call")
		})
	}
}
