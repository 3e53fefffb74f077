package topic_test

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/rig"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

func TestProduceAndReadFromEveryNode(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := rig.Start(t, 3, 1)
		c.Create("orders", 3)
		var want [3][]string
		for _, n := range c.Running() {
			p := rig.NewProducer(t, n, topic.ProducerConfig{})
			for i := range 30 {
				value := fmt.Sprint(n.ID, " ", i)
				at, err := p.ProduceTo(t.Context(), "orders", uint32(i%3), rig.Record(value))
				require.NoError(t, err)
				require.Equal(t, []topic.Position{{Partition: uint32(i % 3), Offset: storage.Offset(len(want[i%3]))}}, at)
				want[i%3] = append(want[i%3], value)
			}
			require.NoError(t, p.Close(t.Context()))
		}
		for _, n := range c.Running() {
			for i := range want {
				require.Equal(t, want[i], n.Dump("orders", uint32(i)))
			}
		}
	})
}
