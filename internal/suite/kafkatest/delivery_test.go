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

// Each client meets the letters at the end of the partition, where no record follows them yet.
func TestConsumersSkipRedrivenLetters(t *testing.T) {
	t.Parallel()
	for _, client := range clients {
		t.Run(client.name, func(t *testing.T) {
			t.Parallel()
			c := start(t, 1)
			c.create("orders", stele.TopicConfig{})
			f := feature.On(t, c.Node(0))
			q := f.QueueWithLetters("orders")
			c.produce("orders", feature.Words("a b c")...)

			ctx, stop := context.WithCancel(c.ctx)
			defer stop()
			var values []string
			require.NoError(t, client.consume(t, ctx, c.addrs, "orders", "g", func(v string) {
				values = append(values, v)
				if len(values) == 3 {
					f.Redrive(q, 3)
					time.Sleep(time.Second) // the client fetches in the background, and should get nothing
					c.produce("orders", feature.Words("d")...)
				}
				if len(values) == 4 {
					stop()
				}
			}))
			require.Equal(t, []string{"a", "b", "c", "d"}, values)
		})
	}
}
