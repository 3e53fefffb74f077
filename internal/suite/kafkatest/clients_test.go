package kafkatest

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/IBM/sarama"
	kafkago "github.com/segmentio/kafka-go"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/platform"
)

// A client is a Kafka client with its default settings, except that a new group
// begins at the oldest record.
type client struct {
	name       string
	idempotent bool
	// producer returns a function that writes values, each with itself as its key, and
	// returns nil if all were acknowledged.
	producer func(t *testing.T, addrs []string, topic string) (func(context.Context, []string) error, error)
	// consume calls got for each value as a member of a group, until ctx ends.
	consume func(t *testing.T, ctx context.Context, addrs []string, topic, group string, got func(string)) error
}

var clients = []client{
	{"franz-go", true, franzProducer, franzConsume},
	{"sarama", false, saramaProducer, saramaConsume},
	{"kafka-go", false, kafkaGoProducer, kafkaGoConsume},
	{"kcat", false, kcatProducer, kcatConsume},
}

func franzProducer(t *testing.T, addrs []string, topic string) (func(context.Context, []string) error, error) {
	cl, err := kgo.NewClient(kgo.SeedBrokers(addrs...), kgo.DefaultProduceTopic(topic))
	if err != nil {
		return nil, err
	}
	t.Cleanup(cl.Close)
	return func(ctx context.Context, values []string) error {
		var records []*kgo.Record
		for _, v := range values {
			records = append(records, kgo.KeyStringRecord(v, v))
		}
		return cl.ProduceSync(ctx, records...).FirstErr()
	}, nil
}

func franzConsume(t *testing.T, ctx context.Context, addrs []string, topic, group string, got func(string)) error {
	cl, err := kgo.NewClient(kgo.SeedBrokers(addrs...), kgo.ConsumerGroup(group), kgo.ConsumeTopics(topic))
	if err != nil {
		return err
	}
	defer cl.Close()
	for ctx.Err() == nil {
		fetches := cl.PollFetches(ctx)
		if err := fetches.Err(); err != nil && ctx.Err() == nil {
			t.Log(err)
		}
		fetches.EachRecord(func(r *kgo.Record) { got(string(r.Value)) })
		_ = cl.CommitUncommittedOffsets(ctx) // automatic commits lag one poll behind
	}
	return nil
}

func saramaProducer(t *testing.T, addrs []string, topic string) (func(context.Context, []string) error, error) {
	p, err := sarama.NewSyncProducer(addrs, nil)
	if err != nil {
		return nil, err
	}
	t.Cleanup(func() { _ = p.Close() })
	return func(_ context.Context, values []string) error {
		var messages []*sarama.ProducerMessage
		for _, v := range values {
			messages = append(messages, &sarama.ProducerMessage{Topic: topic, Key: sarama.StringEncoder(v), Value: sarama.StringEncoder(v)})
		}
		return p.SendMessages(messages)
	}, nil
}

type saramaHandler func(string)

func (saramaHandler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (saramaHandler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (got saramaHandler) ConsumeClaim(s sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for m := range claim.Messages() {
		got(string(m.Value))
		s.MarkMessage(m, "")
	}
	return nil
}

func saramaConsume(t *testing.T, ctx context.Context, addrs []string, topic, group string, got func(string)) error {
	cfg := sarama.NewConfig()
	cfg.Consumer.Offsets.Initial = sarama.OffsetOldest
	g, err := sarama.NewConsumerGroup(addrs, group, cfg)
	if err != nil {
		return err
	}
	defer g.Close()
	for ctx.Err() == nil {
		if err := g.Consume(ctx, []string{topic}, saramaHandler(got)); err != nil {
			t.Log(err)
		}
	}
	return nil
}

func kafkaGoProducer(t *testing.T, addrs []string, topic string) (func(context.Context, []string) error, error) {
	// By default this writer asks for no acknowledgement, and so cannot notice a failure.
	transport := &kafkago.Transport{}
	w := &kafkago.Writer{Addr: kafkago.TCP(addrs...), Topic: topic, RequiredAcks: kafkago.RequireAll, Transport: transport}
	t.Cleanup(func() { _ = w.Close(); transport.CloseIdleConnections() })
	return func(ctx context.Context, values []string) error {
		var messages []kafkago.Message
		for _, v := range values {
			messages = append(messages, kafkago.Message{Key: []byte(v), Value: []byte(v)})
		}
		return w.WriteMessages(ctx, messages...)
	}, nil
}

func kafkaGoConsume(t *testing.T, ctx context.Context, addrs []string, topic, group string, got func(string)) error {
	r := kafkago.NewReader(kafkago.ReaderConfig{Brokers: addrs, Topic: topic, GroupID: group})
	defer r.Close()
	for ctx.Err() == nil {
		m, err := r.FetchMessage(ctx)
		if err == nil {
			got(string(m.Value))
			err = r.CommitMessages(ctx, m)
		}
		if err != nil && ctx.Err() == nil {
			t.Log(err)
		}
	}
	return nil
}

// kcat returns a command that reads no configuration file.
func kcat(t *testing.T, ctx context.Context, addrs []string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, longtest.Program(t, "kcat"), append([]string{"-q", "-F", os.DevNull, "-b", strings.Join(addrs, ",")}, args...)...)
	cmd.Stderr = t.Output()
	return cmd
}

// kcatProducer passes -E, without which kcat exits when any broker is unreachable.
func kcatProducer(t *testing.T, addrs []string, topic string) (func(context.Context, []string) error, error) {
	return func(ctx context.Context, values []string) error {
		var lines strings.Builder
		for _, v := range values {
			fmt.Fprintf(&lines, "%s:%s\n", v, v)
		}
		cmd := kcat(t, ctx, addrs, "-P", "-E", "-K:", "-t", topic)
		cmd.Stdin = strings.NewReader(lines.String())
		return cmd.Run()
	}, nil
}

func kcatConsume(t *testing.T, ctx context.Context, addrs []string, topic, group string, got func(string)) error {
	platform.NeedUnix(t, "signals")
	cmd := kcat(t, ctx, addrs, "-u", "-E", "-X", "auto.offset.reset=earliest", "-G", group, topic)
	cmd.Cancel, cmd.WaitDelay = func() error { return cmd.Process.Signal(os.Interrupt) }, patience
	out, err := cmd.StdoutPipe()
	if err == nil {
		err = cmd.Start()
	}
	if err != nil {
		return err
	}
	for lines := bufio.NewScanner(out); lines.Scan(); {
		got(lines.Text())
	}
	if err := cmd.Wait(); !errors.Is(err, context.Canceled) {
		return err
	}
	return nil
}
