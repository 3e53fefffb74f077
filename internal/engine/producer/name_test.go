package producer_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic"
)

func produceOne(t *testing.T, p *topic.Producer) error {
	_, err := p.Produce(t.Context(), "orders", rig.Record("x"))
	return err
}

func TestProducerNameFollowsCreationOrder(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 1)
		for name, first := range map[string]func(older, newer *topic.Producer){
			"newer first": func(_, _ *topic.Producer) {},
			"older first": func(older, _ *topic.Producer) { require.NoError(t, produceOne(t, older)) },
			"concurrent": func(older, newer *topic.Producer) {
				newer.ProduceAsync(t.Context(), "orders", rig.Record("x"), nil)
				older.ProduceAsync(t.Context(), "orders", rig.Record("x"), nil)
			},
		} {
			cfg := topic.ProducerConfig{Name: name}
			older, newer := rig.NewProducer(t, c.Node(1), cfg), rig.NewProducer(t, c.Node(1), cfg)
			first(older, newer)
			require.NoError(t, produceOne(t, newer), name)
			require.ErrorAs(t, produceOne(t, older), new(*topic.FencedError), name)
			require.NoError(t, produceOne(t, newer), name)
		}
	})
}

func TestProducerNameClaim(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 1)
		cfg := topic.ProducerConfig{Name: "biller"}
		remote, winner := rig.NewProducer(t, c.Node(1), cfg), rig.NewProducer(t, c.Node(2), cfg)
		require.NoError(t, remote.Claim(t.Context()))
		require.NoError(t, winner.Claim(t.Context()))
		require.NoError(t, produceOne(t, winner))
		require.ErrorAs(t, produceOne(t, remote), new(*topic.FencedError))
		require.ErrorAs(t, remote.Claim(t.Context()), new(*topic.FencedError))
		require.NoError(t, winner.Claim(t.Context()))
		require.NoError(t, produceOne(t, winner))

		require.NoError(t, rig.NewProducer(t, c.Node(2), cfg).Claim(t.Context()))
		require.ErrorAs(t, produceOne(t, winner), new(*topic.FencedError), "fenced without a write")
		require.NoError(t, rig.NewProducer(t, c.Node(2), topic.ProducerConfig{Anonymous: true}).Claim(t.Context()))
	})
}
