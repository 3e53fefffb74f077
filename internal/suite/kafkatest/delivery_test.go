package kafkatest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
)

func TestAConsumerThatResetsToLatestBeginsWhereItsGroupWasTold(t *testing.T) {
	t.Parallel()
	c := start(t, 1)
	c.create("orders", stele.TopicConfig{})
	c.produce("orders", feature.Words("a b c d e")...)

	require.NoError(t, c.Node(0).ResetGroup(c.ctx, "rewound", "orders", stele.FromOffset(2)))
	require.NoError(t, c.Node(0).SeekGroup(c.ctx, "rewound", "orders", stele.FromStart()))

	native, err := c.Node(0).NewConsumer(c.ctx, stele.ConsumerConfig{Group: "switched", Topics: []string{"orders"}})
	require.NoError(t, err)
	require.NoError(t, native.Close(c.ctx))

	for _, group := range []string{"rewound", "switched"} {
		client := c.franz(kgo.ConsumerGroup(group), kgo.ConsumeTopics("orders"), kgo.ConsumeResetOffset(kgo.NewOffset().AtEnd()))
		ctx, cancel := context.WithTimeout(c.ctx, 30*time.Second)
		defer cancel()
		require.Len(t, client.PollFetches(ctx).Records(), 5, group)
	}
}
