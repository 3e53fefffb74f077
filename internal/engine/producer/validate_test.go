package producer_test

import (
	"context"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic"
)

func TestValidateRejectsTheWholeCall(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		ctx, errSchema := t.Context(), errors.New("wrong schema")
		interrupted, interrupt := context.WithCancel(ctx)
		defer interrupt()
		c := rig.New(t, 1, 1)
		c.Config = func(cfg *topic.Config) {
			cfg.Validate = func(ctx context.Context, _ string, r topic.Record) error {
				switch string(r.Value) {
				case "bad":
					return raftlog.Unknown(errSchema) // this outcome must not show
				case "panic":
					panic("boom")
				case "slow":
					interrupt()
					return ctx.Err()
				}
				return nil
			}
		}
		c.StartAll()
		c.Create("orders", 1)
		p := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		rejected := func(err error, index int) {
			t.Helper()
			var invalid *topic.ValidationError
			require.ErrorAs(t, err, &invalid)
			require.Equal(t, "orders", invalid.Topic)
			require.Equal(t, index, invalid.Record)
			require.Equal(t, raftlog.OutcomeRefused, raftlog.OutcomeOf(err))
			rig.OneOutcome(t, err)
		}

		_, err := p.Produce(ctx, "orders", rig.Record("a"), rig.Record("bad"))
		rejected(err, 1)
		require.ErrorIs(t, err, errSchema)
		_, err = p.ProduceTo(ctx, "orders", 0, rig.Record("b"), rig.Record("c"), rig.Record("panic"))
		rejected(err, 2)
		p.ProduceAsync(ctx, "orders", rig.Record("bad"), func(_ topic.Position, e error) { err = e })
		rejected(err, 0)
		rejected(p.ProduceIf(ctx, topic.TopicPartition{Topic: "orders"}, 0, rig.Record("bad")), 0)
		_, err = p.Produce(interrupted, "orders", rig.Record("slow"))
		require.ErrorIs(t, err, context.Canceled)
		require.ErrorIs(t, err, raftlog.ErrRetry)

		_, err = p.Produce(ctx, "orders", rig.Record("good"))
		require.NoError(t, err)
		require.Equal(t, []string{"good"}, c.Node(1).Dump("orders", 0))
		require.EqualValues(t, 4, c.Node(1).Topics.Stats().Invalid)
	})
}
