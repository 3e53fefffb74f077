package producer_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// sequentialRecords returns n records with one key, and their values.
func sequentialRecords(n, size int) (records []topic.Record, values []string) {
	for i := range n {
		values = append(values, fmt.Sprintf("%-*d", size, i))
		records = append(records, topic.Record{Key: []byte("k"), Value: []byte(values[i])})
	}
	return records, values
}

func TestSplitCallIsAdmittedWhole(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 1, 1)
		c.Create("orders", 1)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{MaxBufferedBytes: 4_000_000, FailWhenFull: true})
		records, values := sequentialRecords(6000, 1<<10)
		positions, err := p.Produce(t.Context(), "orders", records...)
		require.NoError(t, err)
		require.EqualValues(t, 5999, positions[5999].Offset)
		require.Equal(t, values, c.Node(1).Dump("orders", 0))
	})
}

func TestSplitCallIsRejectedWhole(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 1)
		n := c.Node(c.Leader("orders", 0).ID%3 + 1)
		p := rig.NewProducer(t, n, topic.ProducerConfig{MaxBufferedBytes: 4 << 10, MaxBatchBytes: 1 << 10, FailWhenFull: true})
		p.ProduceAsync(t.Context(), "orders", rig.Record("first"), nil)
		records, _ := sequentialRecords(10, 900)
		_, err := p.Produce(t.Context(), "orders", records...)
		require.ErrorAs(t, err, new(*topic.BufferFullError))
		require.Equal(t, raftlog.OutcomeRetry, raftlog.OutcomeOf(err))
		require.NoError(t, p.Close(t.Context()))
		require.Equal(t, []string{"first"}, n.Dump("orders", 0))
	})
}

// The third of ten batches fails. The log must hold a prefix of the call.
func TestSplitCallLeavesNoHole(t *testing.T) {
	injected := errors.New("injected")
	for _, tc := range []struct {
		name      string
		anonymous bool
		err       error // nil cancels the call
		appended  int
	}{
		{"refused", false, raftlog.Refused(injected), 2},
		{"anonymous refused", true, raftlog.Refused(injected), 2},
		{"anonymous unknown", true, raftlog.Unknown(injected), 2},
		{"canceled", false, nil, 3},
	} {
		t.Run(tc.name, func(t *testing.T) {
			virtual.Test(t, func(t *testing.T) {
				c := rig.Start(t, 3, 1)
				c.Create("orders", 1)
				n := c.Node(c.Leader("orders", 0).ID%3 + 1)
				rig.Pass(time.Second)
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				var requests atomic.Int64
				c.OnCall(func(_, _ raftlog.NodeID, method string) error {
					if method != "topic.forward" || requests.Add(1) != 3 {
						return nil
					}
					if tc.err == nil {
						cancel()
					}
					return tc.err
				})
				p := rig.NewProducer(t, n, topic.ProducerConfig{MaxBatchBytes: 1 << 10, MaxInFlight: 1, Anonymous: tc.anonymous})
				records, values := sequentialRecords(10, 900)
				_, err := p.Produce(ctx, "orders", records...)
				var partial *topic.PartialError
				require.ErrorAs(t, err, &partial)
				require.Equal(t, 8, partial.Failed)
				_, err = p.Produce(t.Context(), "orders", rig.Record("next"))
				require.NoError(t, err)
				require.NoError(t, p.Close(t.Context()))
				require.Equal(t, append(values[:tc.appended], "next"), n.Dump("orders", 0))
			})
		})
	}
}

// refusingCaller refuses the first request that carries a value. Requests may overtake each other, so
// their order does not identify it.
type refusingCaller struct {
	topic.Caller
	value   string
	refused *atomic.Bool
}

func (c refusingCaller) Call(ctx context.Context, to raftlog.NodeID, method string, request []byte) ([]byte, error) {
	if strings.Contains(string(request), c.value) && !c.refused.Swap(true) {
		return nil, raftlog.Refused(errors.New("injected"))
	}
	return c.Caller.Call(ctx, to, method, request)
}

// Several batches are in flight when the leader is cut off. The first is refused
// by the next leader, so the others must not be renumbered and sent again.
func TestSplitCallDropsPipelinedBatches(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 3, 1)
		// The leader admits one batch and rejects the second as overload.
		records, values := sequentialRecords(4, 900)
		refused := new(atomic.Bool)
		c.Config = func(cfg *topic.Config) {
			cfg.MaxPendingBytes, cfg.NoHandBack = 1500, true
			cfg.Caller = refusingCaller{cfg.Caller, values[0], refused}
		}
		c.StartAll()
		c.Create("orders", 1)
		n := c.Leader("orders", 0)
		p := rig.NewProducer(t, n, topic.ProducerConfig{MaxBatchBytes: 1 << 10})
		_, err := p.Produce(t.Context(), "orders", rig.Record("first"))
		require.NoError(t, err)
		rig.Pass(time.Second)
		c.Isolate(n.ID, true)
		result := make(chan error, 1)
		go func() {
			_, err := p.Produce(t.Context(), "orders", records...)
			result <- err
		}()
		for !leadsBut(c, n, "orders") {
			rig.Pass(100 * time.Millisecond)
		}
		rig.Pass(time.Second)
		c.Isolate(n.ID, false)
		require.Error(t, <-result)
		require.NoError(t, p.Close(t.Context()))
		require.True(t, refused.Load())
		require.Equal(t, []string{"first"}, n.Dump("orders", 0))
	})
}
