package producer_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic"
)

func TestCallbackBacklogIsBounded(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 1, 1)
		c.Create("orders", 1)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{MaxBufferedBytes: 16 << 10})
		var pending atomic.Int64
		var peak int64
		for range 200 {
			p.ProduceAsync(t.Context(), "orders", topic.Record{Value: make([]byte, 1<<10)}, func(topic.Position, error) {
				pending.Add(-1)
				rig.Pass(5 * time.Millisecond)
			})
			peak = max(peak, pending.Add(1))
		}
		require.NoError(t, p.Close(t.Context()))
		require.LessOrEqual(t, peak, int64(16))
	})
}

func TestSmallCallsAreBoundedByNumber(t *testing.T) {
	const calls, most = 40_000, 32 << 10
	for _, failWhenFull := range []bool{false, true} {
		virtual.Test(t, func(t *testing.T) {
			c := rig.Start(t, 1, 1)
			c.Create("orders", 1)
			p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{FailWhenFull: failWhenFull})
			var accepted, failed atomic.Int64
			release := make(chan struct{})
			done := func(_ topic.Position, err error) {
				if err != nil {
					failed.Add(1)
				} else {
					<-release
				}
			}
			go func() {
				for range calls {
					p.ProduceAsync(t.Context(), "orders", topic.Record{}, done)
					accepted.Add(1)
				}
			}()
			rig.Pass(time.Second)
			if failWhenFull {
				assert.EqualValues(t, calls, accepted.Load())
			} else {
				assert.EqualValues(t, most+1, accepted.Load(), "one callback has started")
			}
			close(release)
			rig.Pass(time.Second)
			require.EqualValues(t, calls, accepted.Load())
			require.NoError(t, p.Close(t.Context()))
			require.Zero(t, failed.Load())
		})
	}
}

func TestCallbackBacklogRejectsOnlyAsyncCalls(t *testing.T) {
	for _, failWhenFull := range []bool{false, true} {
		virtual.Test(t, func(t *testing.T) {
			c := rig.Start(t, 1, 1)
			c.Create("orders", 1)
			p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{MaxBufferedBytes: 1 << 10, FailWhenFull: failWhenFull})
			large := topic.Record{Value: make([]byte, 900)}
			for range 2 { // one callback runs, one is pending
				p.ProduceAsync(t.Context(), "orders", large, func(topic.Position, error) { <-t.Context().Done() })
				rig.Pass(time.Second)
			}
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			var err error
			p.ProduceAsync(ctx, "orders", large, func(_ topic.Position, e error) { err = e })
			require.ErrorAs(t, err, new(*topic.BufferFullError))
			_, err = p.Produce(t.Context(), "orders", large)
			require.NoError(t, err)
		})
	}
}
