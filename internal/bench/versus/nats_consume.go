package main

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"golang.org/x/sync/errgroup"
)

// natsPrefetch is the number of messages that a client requests ahead of the application.
const natsPrefetch = 2000

// newConsumer creates a pull consumer and returns its handle on the server that leads it.
func (s *natsSubject) newConsumer(ctx context.Context, p int, config jetstream.ConsumerConfig) (consumer jetstream.Consumer, err error) {
	err = retry(ctx, natsTimeout, func(ctx context.Context) error {
		created, err := s.clients[s.leader(p)].CreateConsumer(ctx, s.streams[p], config)
		if err != nil {
			return err
		}
		node, err := s.leaderOf(created.CachedInfo().Cluster)
		if err == nil {
			consumer, err = s.clients[node].Consumer(ctx, s.streams[p], created.CachedInfo().Name)
		}
		return err
	})
	return consumer, err
}

// read delivers a partition's values from the start until deliver returns false.
func (s *natsSubject) read(ctx context.Context, p int, deliver func([]byte) bool) error {
	consumer, err := s.newConsumer(ctx, p, jetstream.ConsumerConfig{
		Name:              nats.NewInbox()[len(nats.InboxPrefix):],
		AckPolicy:         jetstream.AckNonePolicy,
		Replicas:          1,
		MemoryStorage:     true,
		InactiveThreshold: time.Minute,
	})
	if err != nil {
		return err
	}
	messages, err := consumer.Messages(jetstream.PullMaxMessages(natsPrefetch))
	if err != nil {
		return err
	}
	defer messages.Stop()
	defer context.AfterFunc(ctx, messages.Stop)()
	for {
		m, err := messages.Next()
		if err != nil || !deliver(m.Data()) {
			return err
		}
	}
}

func (s *natsSubject) Consume(ctx context.Context, p int, n int64) (records, bytes int64, err error) {
	err = s.read(ctx, p, func(value []byte) bool {
		records++
		bytes += int64(len(value))
		return records < n
	})
	return records, bytes, err
}

func (s *natsSubject) Tail(ctx context.Context, deliver func([]byte)) error {
	readers, ctx := errgroup.WithContext(ctx)
	for p := range s.streams {
		readers.Go(func() error { return s.follow(ctx, p, deliver) })
	}
	return readers.Wait()
}

func (s *natsSubject) Follow(ctx context.Context, deliver func([]byte)) error {
	return s.follow(ctx, 0, deliver)
}

func (s *natsSubject) follow(ctx context.Context, p int, deliver func([]byte)) error {
	return s.read(ctx, p, func(value []byte) bool {
		deliver(value)
		return true
	})
}

// A natsSubscription is a durable pull consumer of each stream. The workers of a
// stream share a prefetch buffer, so they never wait for a pull request.
type natsSubscription struct {
	subject         *natsSubject
	config          jetstream.ConsumerConfig
	batch, prefetch int
	sources         []*natsSource // by partition
}

type natsSource struct {
	consumer jetstream.Consumer
	messages chan jetstream.Msg
}

func (s *natsSubject) NewGroup(ctx context.Context, name string, batch int) (Subscription, error) {
	return s.subscribe(ctx, name, jetstream.AckAllPolicy, len(s.streams), batch)
}

func (s *natsSubject) NewQueue(ctx context.Context, name string, workers, batch int, _ bool) (Subscription, error) {
	return s.subscribe(ctx, name, jetstream.AckExplicitPolicy, workers, batch)
}

func (s *natsSubject) subscribe(ctx context.Context, name string, policy jetstream.AckPolicy, workers, batch int) (Subscription, error) {
	sub := &natsSubscription{
		subject:  s,
		batch:    batch,
		prefetch: max(natsPrefetch, 2*batch*workers/len(s.streams)),
		config:   jetstream.ConsumerConfig{Durable: name, AckPolicy: policy, Replicas: len(s.clients), MaxAckPending: -1},
	}
	for p := range s.streams {
		consumer, err := s.newConsumer(ctx, p, sub.config)
		if err != nil {
			return nil, err
		}
		sub.sources = append(sub.sources, &natsSource{consumer, make(chan jetstream.Msg, sub.prefetch)})
	}
	return sub, nil
}

func (s *natsSubscription) Note() string {
	return fmt.Sprintf("a durable pull consumer per stream with %d replicas, %v and no MaxAckPending; workers connected to its leader; "+
		"prefetch %d; batches of up to %d, of which only the last ack awaits confirmation",
		s.config.Replicas, s.config.AckPolicy, s.prefetch, s.batch)
}

func (s *natsSubscription) Work(ctx context.Context, worker int, acked func(int)) error {
	source := s.sources[worker%len(s.sources)]
	if worker < len(s.sources) { // the first worker of a stream starts the prefetch
		pull, err := source.consumer.Consume(func(m jetstream.Msg) {
			select {
			case source.messages <- m:
			case <-ctx.Done():
			}
		}, jetstream.PullMaxMessages(s.prefetch))
		if err != nil {
			return err
		}
		defer pull.Stop()
	}
	for {
		n, err := s.ackBatch(ctx, source.messages)
		if err != nil {
			return err
		}
		acked(n)
	}
}

// ackBatch waits for a message and acknowledges it along with others that are buffered.
// The server commits acks in order, so confirming the last confirms all.
func (s *natsSubscription) ackBatch(ctx context.Context, messages <-chan jetstream.Msg) (n int, err error) {
	var last jetstream.Msg
	select {
	case last = <-messages:
	case <-ctx.Done():
		return 0, ctx.Err()
	}
	for n = 1; n < s.batch; n++ {
		select {
		case next := <-messages:
			if s.config.AckPolicy == jetstream.AckExplicitPolicy {
				if err := last.Ack(); err != nil {
					return 0, err
				}
			}
			last = next
		default:
			return n, last.DoubleAck(ctx)
		}
	}
	return n, last.DoubleAck(ctx)
}

func (s *natsSubscription) Pending(ctx context.Context) (pending int64, err error) {
	for _, source := range s.sources {
		info, err := source.consumer.Info(ctx)
		if err != nil {
			return 0, err
		}
		pending += int64(info.NumPending) + int64(info.NumAckPending)
	}
	return pending, nil
}

func (s *natsSubscription) Delete(ctx context.Context) error {
	for _, stream := range s.subject.streams {
		if err := s.subject.clients[0].DeleteConsumer(ctx, stream, s.config.Durable); err != nil {
			return err
		}
	}
	return nil
}
