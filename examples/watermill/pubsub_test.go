package watermill_test

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"
	"github.com/ThreeDotsLabs/watermill/pubsub/tests"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/examples/watermill"
	"github.com/stelelog/stele/topic/topictest"
)

func TestPubSub(t *testing.T) {
	// The suite runs in real time, so it gets the production election timeout.
	cluster := topictest.Start(t, 3, func(cfg *stele.Config) { cfg.Tick = 0 })
	var next atomic.Int32
	inGroup := func(t *testing.T, group string) (message.Publisher, message.Subscriber) {
		node := cluster.Node(int(next.Add(1)) % cluster.Len())
		publisher, err := watermill.NewPublisher(node, watermill.PublisherConfig{})
		require.NoError(t, err)
		subscriber := watermill.NewSubscriber(node, watermill.SubscriberConfig{Consumer: stele.ConsumerConfig{Group: group}, NackDelay: time.Millisecond})
		t.Cleanup(func() { subscriber.Close() })
		return publisher, subscriber
	}
	features := tests.Features{ConsumerGroups: true, Persistent: true, GuaranteedOrder: true}
	tests.TestPubSub(t, features, func(t *testing.T) (message.Publisher, message.Subscriber) { return inGroup(t, "test") }, inGroup)
}
