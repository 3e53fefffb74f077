//go:build integration

package clienttest

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/topictest"
)

func TestClientDeduplicates(t *testing.T) {
	simulate(t, func(ctx context.Context, t *testing.T, c *topictest.Cluster) {
		client := c.Connect()
		must(client.CreateTopic(ctx, "t", stele.TopicConfig{}))
		must(client.SetDeduplicationWindow(ctx, "t", time.Hour))
		write := func(n *stele.Node, wantDuplicate bool) (positions []stele.Position) {
			p := must(n.NewProducer(stele.ProducerConfig{}))
			for i := range 10 {
				at, duplicate, err := p.ProduceOnce(ctx, "t", fmt.Sprint(i), stele.Record{})
				require.NoError(t, err)
				require.Equal(t, wantDuplicate, duplicate)
				positions = append(positions, at)
			}
			return positions
		}
		first := write(c.Node(0), false)
		must(client.AddPartitions(ctx, "t", 3))
		c.Kill(c.Leader("t", 0))
		require.Equal(t, first, write(client, true))
	})
}
