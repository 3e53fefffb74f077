package producer_test

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

// inOutage returns a producer that has written to "orders", and whose node is then cut off.
func inOutage(t *testing.T, acks topic.Acks) *topic.Producer {
	c := rig.New(t, 3, 1)
	c.Config = func(cfg *topic.Config) { cfg.CallTimeout = time.Second }
	c.StartAll()
	c.Create("orders", 1)

	leader := c.Leader("orders", 0)
	p := rig.NewProducer(t, leader, topic.ProducerConfig{Acks: acks})
	p.ProduceAsync(t.Context(), "orders", rig.Record("first"), nil)
	require.NoError(t, p.Flush(t.Context()))

	c.Isolate(leader.ID, true)
	rig.Pass(time.Minute) // it resigns, so the next records are not sent
	return p
}

func TestFlushAndCloseReturnAFailureThatNoCallbackReceived(t *testing.T) {
	record := rig.Record("lost")
	writes := map[string]struct {
		acks  topic.Acks
		write func(context.Context, *topic.Producer)
	}{
		"ProduceAsync":   {topic.AcksQuorum, func(ctx context.Context, p *topic.Producer) { p.ProduceAsync(ctx, "orders", record, nil) }},
		"ProduceToAsync": {topic.AcksQuorum, func(ctx context.Context, p *topic.Producer) { p.ProduceToAsync(ctx, "orders", 0, record, nil) }},
		"AcksNone":       {topic.AcksNone, func(ctx context.Context, p *topic.Producer) { _, _ = p.Produce(ctx, "orders", record) }},
	}
	ends := map[string]func(*topic.Producer, context.Context) error{"Flush": (*topic.Producer).Flush, "Close": (*topic.Producer).Close}

	for how, w := range writes {
		for name, end := range ends {
			t.Run(how+"/"+name, func(t *testing.T) {
				virtual.Test(t, func(t *testing.T) {
					p := inOutage(t, w.acks)
					w.write(t.Context(), p)
					w.write(t.Context(), p)

					err := end(p, t.Context())
					require.ErrorContains(t, err, `2 record(s) failed and no callback received the error; the first was for "orders"`)
					require.ErrorAs(t, err, new(*topic.NoLeaderError))
					require.ErrorIs(t, err, raftlog.ErrOutcomeUnknown)
					rig.OneOutcome(t, err)

					require.NoError(t, p.Close(t.Context()), "it is returned once")
				})
			})
		}
	}
}

func TestFlushAndCloseRepeatNoFailureThatACallerReceived(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		p := inOutage(t, topic.AcksQuorum)
		var received error
		p.ProduceAsync(t.Context(), "orders", rig.Record("x"), func(_ topic.Position, err error) { received = err })
		_, err := p.Produce(t.Context(), "orders", rig.Record("y"))
		require.Error(t, err)

		require.NoError(t, p.Flush(t.Context()))
		require.Error(t, received)
		require.NoError(t, p.Close(t.Context()))
	})
}

func TestAnInterruptedCallHidesNoFailure(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		p := inOutage(t, topic.AcksQuorum)
		p.ProduceToAsync(t.Context(), "orders", 0, topic.Record{Value: make([]byte, topic.MaxRecordSize+1)}, nil)
		p.ProduceAsync(t.Context(), "orders", rig.Record("pending"), nil)

		ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
		defer cancel()
		require.ErrorIs(t, p.Flush(ctx), raftlog.ErrRetry)

		err := p.Close(ctx) // it fails the pending record
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorAs(t, err, new(*topic.TooLargeError))
		require.ErrorIs(t, err, raftlog.ErrOutcomeUnknown)
		rig.OneOutcome(t, err)
	})
}

func TestCloseReturnsTheFailuresThatTheNodesStopCaused(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 1)
		leader := c.Leader("orders", 0)
		p := rig.NewProducer(t, leader, topic.ProducerConfig{})
		other := rig.NewProducer(t, leader, topic.ProducerConfig{})
		p.ProduceAsync(t.Context(), "missing", rig.Record("x"), nil)
		require.NoError(t, other.Flush(t.Context()), "each producer has its own failures")
		require.ErrorIs(t, p.Flush(t.Context()), metastore.ErrTopicNotFound)

		c.Isolate(leader.ID, true)
		p.ProduceAsync(t.Context(), "orders", rig.Record("x"), nil)
		synctest.Wait()
		require.NoError(t, leader.Topics.Close())
		require.ErrorIs(t, p.Close(t.Context()), topic.ErrClosed)
	})
}
