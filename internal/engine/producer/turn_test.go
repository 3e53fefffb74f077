package producer_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// Records produced before the raft loop takes proposals share a batch, which excludes calls
// whose deadline has passed by then.
func TestBatchesFormOnTheRaftLoop(t *testing.T) {
	for _, codec := range []topic.Codec{topic.CodecNone, topic.CodecS2, topic.CodecAuto} {
		virtual.Test(t, func(t *testing.T) {
			c := rig.Start(t, 3, 1)
			orders := c.Create("orders", 1)
			n := c.Leader("orders", 0)
			p := rig.NewProducer(t, n, topic.ProducerConfig{Codec: codec})
			_, err := p.Produce(t.Context(), "orders", rig.Record("first"))
			require.NoError(t, err)
			before := n.Topics.Stats()

			held, release := make(chan struct{}), make(chan struct{})
			require.True(t, n.Group(orders.Incarnation, 0).OnTurn(func() { close(held); <-release }))
			<-held
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			defer cancel()
			gone := make(chan error, 1)
			var offsets []raftlog.Offset
			var want []string
			for i := range 100 {
				if i == 50 {
					p.ProduceAsync(ctx, "orders", rig.Record("given up"), func(_ topic.Position, err error) { gone <- err })
				}
				want = append(want, fmt.Sprint(i))
				p.ProduceAsync(t.Context(), "orders", rig.Record(want[i]), func(at topic.Position, err error) {
					require.NoError(t, err)
					offsets = append(offsets, at.Offset)
				})
			}
			err = <-gone
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.ErrorIs(t, err, raftlog.ErrRetry, "it was not sent")
			close(release)
			require.NoError(t, p.Flush(t.Context()))
			require.Len(t, offsets, 100)
			for i, at := range offsets {
				require.EqualValues(t, i+1, at)
			}
			require.Equal(t, append([]string{"first"}, want...), n.Dump("orders", 0))
			after := n.Topics.Stats()
			require.EqualValues(t, 1, after.Batches-before.Batches)
		})
	}
}
