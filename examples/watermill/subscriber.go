package watermill

import (
	"cmp"
	"context"
	"log/slog"
	"sync"
	"time"

	"github.com/ThreeDotsLabs/watermill/message"

	"github.com/stelelog/stele"
)

// SubscriberConfig configures a Subscriber.
type SubscriberConfig struct {
	// Consumer is the template for each subscription. Group is required, and Topics is
	// ignored.
	Consumer stele.ConsumerConfig
	// Topic is used to create missing topics.
	Topic stele.TopicConfig
	// NackDelay is the wait before a rejected message is delivered again. The default
	// is 100 ms.
	NackDelay time.Duration
	// Logger receives the errors that end a subscription. The default is slog.Default.
	Logger *slog.Logger
}

// A Subscriber implements message.Subscriber and message.SubscribeInitializer. It is
// safe for concurrent use.
type Subscriber struct {
	node     *stele.Node
	cfg      SubscriberConfig
	lifetime context.Context

	mu      sync.Mutex // orders running.Add before stop
	stop    context.CancelFunc
	running sync.WaitGroup
}

// NewSubscriber returns a Subscriber. Close it before the node.
func NewSubscriber(node *stele.Node, cfg SubscriberConfig) *Subscriber {
	cfg.NackDelay = cmp.Or(cfg.NackDelay, 100*time.Millisecond)
	cfg.Logger = cmp.Or(cfg.Logger, slog.Default())
	s := &Subscriber{node: node, cfg: cfg}
	s.lifetime, s.stop = context.WithCancel(context.Background())
	return s
}

// SubscribeInitialize creates the topic if it is missing.
func (s *Subscriber) SubscribeInitialize(topic string) error {
	ctx, cancel := context.WithTimeout(s.lifetime, timeout)
	defer cancel()
	return ensureTopic(ctx, s.node, topic, s.cfg.Topic)
}

// Subscribe joins the group. The channel is closed, after the acknowledged messages
// are committed, when ctx ends, the Subscriber is closed or a permanent error occurs.
func (s *Subscriber) Subscribe(ctx context.Context, topic string) (<-chan *message.Message, error) {
	s.mu.Lock()
	if s.lifetime.Err() != nil {
		s.mu.Unlock()
		return nil, stele.ErrClosed
	}
	s.running.Add(1)
	s.mu.Unlock()

	ctx, cancel := context.WithCancel(ctx)
	detach := context.AfterFunc(s.lifetime, cancel)
	done := func() {
		detach()
		cancel()
		s.running.Done()
	}

	consumer, err := s.join(ctx, topic)
	if err != nil {
		done()
		return nil, err
	}

	out := make(chan *message.Message)
	go func() {
		defer done()
		defer close(out)
		err := consumer.Run(ctx, func(ctx context.Context, r stele.ConsumerRecord) error { return s.deliver(ctx, r, out) })
		if ctx.Err() == nil {
			s.cfg.Logger.Error("subscription failed", "topic", topic, "error", err)
		}
		if err := consumer.Close(context.WithoutCancel(ctx)); err != nil {
			s.cfg.Logger.Error("cannot leave the consumer group", "topic", topic, "error", err)
		}
	}()
	return out, nil
}

func (s *Subscriber) join(ctx context.Context, topic string) (*stele.Consumer, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := ensureTopic(ctx, s.node, topic, s.cfg.Topic); err != nil {
		return nil, err
	}
	cfg := s.cfg.Consumer
	cfg.Topics = []string{topic}
	return s.node.NewConsumer(ctx, cfg)
}

// deliver sends a record until it is acknowledged or ctx ends.
func (s *Subscriber) deliver(ctx context.Context, r stele.ConsumerRecord, out chan<- *message.Message) error {
	for !deliverOnce(ctx, toMessage(r), out) {
		select {
		case <-time.After(s.cfg.NackDelay):
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// deliverOnce sends a message and reports whether it was acknowledged.
func deliverOnce(ctx context.Context, m *message.Message, out chan<- *message.Message) bool {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	m.SetContext(ctx)

	select {
	case out <- m:
	case <-ctx.Done():
		return false
	}

	select {
	case <-m.Acked():
	case <-m.Nacked():
	case <-ctx.Done():
	}
	select {
	case <-m.Acked(): // counts even if ctx has ended since
		return true
	default:
		return false
	}
}

// Close ends all subscriptions and waits for them. It is idempotent.
func (s *Subscriber) Close() error {
	s.mu.Lock()
	s.stop()
	s.mu.Unlock()
	s.running.Wait()
	return nil
}
