package producer_test

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// Calls reach their deadline at the front, middle and end of the queue, and after being claimed for a
// batch.
//
// Property: P6
func TestCallsThatGiveUpLeaveTheOthersInOrder(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 1)
		p := rig.NewProducer(t, c.Leader("orders", 0), topic.ProducerConfig{MaxBatchBytes: 1 << 10})
		isolate := func(cut bool) {
			for id := raftlog.NodeID(1); id <= 3; id++ {
				c.Isolate(id, cut)
			}
		}
		isolate(true)
		rig.Pass(3 * time.Second)
		impatient, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var waiting sync.WaitGroup
		var want []string
		var failed atomic.Int64
		for i := range 500 {
			ctx := impatient
			if i%7 == 3 {
				ctx, want = t.Context(), append(want, fmt.Sprint(i))
			}
			waiting.Add(1)
			p.ProduceAsync(ctx, "orders", rig.Record(fmt.Sprint(i)), func(_ topic.Position, err error) {
				defer waiting.Done()
				if err != nil {
					failed.Add(1)
				}
			})
		}
		rig.Pass(time.Second)
		synctest.Wait()
		isolate(false)
		waiting.Wait()
		require.EqualValues(t, 500-len(want), failed.Load())
		require.Equal(t, want, c.Node(1).Dump("orders", 0))
	})
}
