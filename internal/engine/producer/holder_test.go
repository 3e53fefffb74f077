package producer_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic"
)

// A replaced producer gets no new epoch, so it cannot fence its successor.
func TestAReplacedProducerDoesNotFenceTheNewerOne(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.New(t, 3, 1)
		late := &rig.LateClock{Clock: clock.System()}
		c.Config = func(cfg *topic.Config) { cfg.Clock = late }
		c.StartAll()
		c.Create("orders", 1)
		produce := func(p *topic.Producer) error {
			_, err := p.Produce(t.Context(), "orders", rig.Record("x"))
			return err
		}
		other := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{})
		first := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{Name: "biller"})
		require.NoError(t, produce(first))
		second := rig.NewProducer(t, c.Node(1), topic.ProducerConfig{Name: "biller"})
		require.NoError(t, produce(second))
		late.By.Add(int64(topic.ProducerExpiry + time.Hour)) // the partition forgets both
		rig.Pass(15 * time.Second)                           // the cluster time follows the clocks
		require.NoError(t, produce(other))
		var fenced *topic.FencedError
		require.ErrorAs(t, produce(first), &fenced)
		require.NoError(t, produce(second))
	})
}
