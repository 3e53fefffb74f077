package producer_test

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/producer"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// hold blocks the raft loop of a partition's leader until it is released.
func hold(t *testing.T, g *raftlog.Group) (release func()) {
	held, gate := make(chan struct{}), make(chan struct{})
	require.True(t, g.OnTurn(func() { close(held); <-gate }))
	<-held
	return func() { close(gate) }
}

// counted is a non-comparable context. It counts AfterFunc registrations, and can hide its
// cancellation once.
type counted struct {
	context.Context
	asked  []atomic.Int32
	denies *atomic.Bool
}

func (c counted) AfterFunc(f func()) func() bool {
	c.asked[0].Add(1)
	return context.AfterFunc(c.Context, f)
}

func (c counted) Value(any) any { return nil } // forces the use of AfterFunc

func (c counted) Err() error {
	if c.denies.CompareAndSwap(true, false) {
		return nil
	}
	return c.Context.Err()
}

func countedContext(parent context.Context) (counted, context.CancelFunc) {
	ctx, cancel := context.WithCancel(parent)
	return counted{Context: ctx, asked: make([]atomic.Int32, 1), denies: new(atomic.Bool)}, cancel
}

// With WithdrawOnCancel, canceling a context ends its calls and no others, even one that starts just as it
// ends. A context is watched once for all its calls.
//
// Property: L4
func TestCallsOfAContextEndWithIt(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		orders := c.Create("orders", 1)
		n := c.Leader("orders", 0)
		group := n.Group(orders.Incarnation, 0)
		p := rig.NewProducer(t, n, topic.ProducerConfig{MaxInFlight: 1})
		(*producer.Producer)(p).WithdrawOnCancel()
		_, err := p.Produce(t.Context(), "orders", rig.Record("kept")) // also caches the topic
		require.NoError(t, err)
		stays, cancel := countedContext(t.Context())
		defer cancel()
		ends, end := countedContext(t.Context())
		defer end()
		checked := make(chan error, 1000)
		kept := 1
		produce := func(ctx context.Context, value string) {
			p.ProduceAsync(ctx, "orders", rig.Record(value), func(_ topic.Position, err error) { checked <- err })
		}
		for range 20 { // sequentially
			produce(stays, "kept")
			require.NoError(t, <-checked)
			kept++
		}
		require.EqualValues(t, 1, stays.asked[0].Load())

		release := hold(t, group)
		for range 10 {
			produce(stays, "kept")
			produce(ends, "gone")
			kept++
		}
		end()
		for range 10 {
			err := <-checked
			require.ErrorIs(t, err, context.Canceled)
			require.ErrorIs(t, err, raftlog.ErrRetry, "it was not sent")
		}
		release()
		for range 10 {
			require.NoError(t, <-checked)
		}
		require.EqualValues(t, 1, ends.asked[0].Load())
		require.EqualValues(t, 1, stays.asked[0].Load())

		late, end := countedContext(t.Context())
		produce(late, "kept")
		require.NoError(t, <-checked)
		kept++
		end()
		synctest.Wait()
		late.denies.Store(true)
		release = hold(t, group)
		produce(late, "gone")
		require.ErrorIs(t, <-checked, context.Canceled)
		release()
		require.Len(t, n.Dump("orders", 0), kept)
		require.NotContains(t, n.Dump("orders", 0), "gone")

		c.Isolate(n.ID, true)
		sent, end := countedContext(t.Context())
		produce(sent, "sent")
		produce(stays, "kept")
		synctest.Wait()
		end()
		require.ErrorIs(t, <-checked, raftlog.ErrOutcomeUnknown)
		c.Isolate(n.ID, false)
		require.NoError(t, <-checked)
		require.NoError(t, p.Flush(t.Context()))
		require.Empty(t, checked)
	})
}

// ProduceToAsync uses the given partition regardless of the key.
func TestProduceToAsync(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 3)
		n := c.Node(1)
		p := rig.NewProducer(t, n, topic.ProducerConfig{})
		type answer struct {
			at  topic.Position
			err error
		}
		checked := make(chan answer, 10)
		produce := func(partition uint32) {
			p.ProduceToAsync(t.Context(), "orders", partition, topic.Record{Key: []byte("k"), Value: []byte("v")}, func(at topic.Position, err error) { checked <- answer{at, err} })
		}
		for i := range uint32(3) {
			produce(i)
			require.Equal(t, answer{at: topic.Position{Partition: i}}, <-checked)
		}
		produce(3)
		require.Len(t, checked, 1, "what is not accepted is told at once")
		a := <-checked
		var none *topic.NoPartitionError
		require.ErrorAs(t, a.err, &none)
		require.Equal(t, topic.Position{Partition: 3, Offset: topic.NoOffset}, a.at)
		p.ProduceToAsync(t.Context(), "orders", 0, rig.Record("v"), nil)
		require.NoError(t, p.Flush(t.Context()))
		require.Len(t, n.Dump("orders", 0), 2)
	})
}
