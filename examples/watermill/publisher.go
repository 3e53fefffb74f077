package watermill

import (
	"context"
	"errors"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/stelelog/stele"
)

// timeout bounds each call to the cluster.
const timeout = 30 * time.Second

// PublisherConfig configures a Publisher. The zero value is valid.
type PublisherConfig struct {
	// Topic is used to create missing topics.
	Topic stele.TopicConfig
	// Key returns the key that selects a message's partition. If nil, messages are
	// spread over all partitions.
	Key func(*message.Message) []byte
}

// A Publisher implements message.Publisher. It is safe for concurrent use.
type Publisher struct {
	node     *stele.Node
	cfg      PublisherConfig
	producer *stele.Producer
}

// NewPublisher returns a Publisher. Closing it leaves the node open.
func NewPublisher(node *stele.Node, cfg PublisherConfig) (*Publisher, error) {
	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		return nil, err
	}
	return &Publisher{node: node, cfg: cfg, producer: producer}, nil
}

// Publish returns when a majority has synced the messages, or fails after 30 seconds.
// It is not atomic; see stele.OutcomeOf.
func (p *Publisher) Publish(topic string, messages ...*message.Message) error {
	if len(messages) == 0 {
		return nil
	}

	// A received message may be published again after its Ack has ended its context.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(messages[0].Context()), timeout)
	defer cancel()

	records := make([]stele.Record, len(messages))
	for i, m := range messages {
		records[i] = toRecord(m)
		if p.cfg.Key != nil {
			records[i].Key = p.cfg.Key(m)
		}
	}

	if err := ensureTopic(ctx, p.node, topic, p.cfg.Topic); err != nil {
		return err
	}
	_, err := p.producer.Produce(ctx, topic, records...)
	return err
}

// Close waits for messages being published. It is idempotent.
func (p *Publisher) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return p.producer.Close(ctx)
}

func ensureTopic(ctx context.Context, node *stele.Node, name string, cfg stele.TopicConfig) error {
	_, err := node.DescribeTopic(ctx, name)
	if errors.Is(err, stele.ErrTopicNotFound) {
		_, err = node.CreateTopic(ctx, name, cfg)
	}
	if errors.Is(err, stele.ErrTopicExists) {
		return nil
	}
	return err
}
