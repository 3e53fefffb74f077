package producer_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic"
)

// Property: P6
func TestARecordOutlivesTheRequestThatProducedIt(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 1)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})

		var want []string
		for i := range 200 {
			request, finish := context.WithCancel(t.Context())
			if i%2 == 0 {
				defer finish()
				request, finish = context.WithTimeout(request, time.Minute)
			}

			want = append(want, fmt.Sprint(i))
			p.ProduceAsync(request, "orders", rig.Record(want[i]), nil)
			finish()
		}

		require.NoError(t, p.Flush(t.Context()))
		require.Equal(t, want, c.Leader("orders", 0).Dump("orders", 0))
	})
}

// Property: L4
func TestTheDeadlineOfACanceledContextStillEndsItsRecord(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		p := inOutage(t, topic.AcksQuorum)
		results := make(chan error, 1)
		done := func(_ topic.Position, err error) { results <- err }

		began := time.Now()
		request, finish := context.WithTimeout(t.Context(), 300*time.Millisecond)
		p.ProduceAsync(request, "orders", rig.Record("late"), done)
		finish()
		require.ErrorIs(t, <-results, context.DeadlineExceeded)
		require.Equal(t, 300*time.Millisecond, time.Since(began))

		p.ProduceAsync(request, "orders", rig.Record("not taken"), done)
		require.Len(t, results, 1)
		require.ErrorIs(t, <-results, context.Canceled)
	})
}
