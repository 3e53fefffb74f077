//go:build integration

package newcomer

import (
	"context"
	"fmt"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/aged"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
)

// A program reads until an error, or to the end of what there is. It is run again whenever it returns.
type program struct {
	name string
	run  func(context.Context, *watchedNode, *console) error

	topic  string   // whose records it must handle
	only   []uint32 // the partitions that it reads, if not all
	prints []string // what it must print instead, if it has no topic
}

var readers = []program{
	{name: "partition", run: readPartition, topic: "orders", only: []uint32{3}},
	{name: "cursor", run: readTopic, topic: "orders"},
	{name: "group", run: consume, topic: "orders"},
	{name: "batches", run: billing("orders"), topic: "orders"},
	{name: "batches-of-grown-topic", run: billing(aged.Grown), topic: aged.Grown},
	{name: "state", run: counting, topic: "orders"},
	{name: "transform", run: transform, topic: "orders"},
	{name: "queue", run: runQueue, topic: "emails"},
	{name: "queue-batches", run: working, topic: "emails"},
	{name: "readme", run: greet, prints: []string{"readme-1"}},
	{name: "follow", run: follow, prints: []string{"keys-1"}},
}

// backups has a cluster to itself, because a backup keeps the records of all topics from expiring.
var backups = []program{{name: "backup", run: backUp, prints: []string{"backup-1"}}}

// The following programs supply what the manual's functions take as parameters.

func billing(topic string) func(context.Context, *watchedNode, *console) error {
	return func(ctx context.Context, node *watchedNode, out *console) error {
		consumer, err := node.NewConsumer(ctx, stele.ConsumerConfig{Topics: []string{topic}})
		if err != nil {
			return err
		}
		defer consumer.Close(context.WithoutCancel(ctx))

		return bill(ctx, watchedConsumer{consumer, out}, out)
	}
}

func counting(ctx context.Context, node *watchedNode, out *console) error {
	store, err := kv.Open(ctx, node.Node, aged.Store, kv.Config{})
	if err != nil {
		return err
	}
	consumer, err := node.NewConsumer(ctx, stele.ConsumerConfig{Topics: []string{orders.Name}})
	if err != nil {
		return err
	}
	defer consumer.Close(context.WithoutCancel(ctx))

	handle := count(store)
	return consumer.Run(ctx, func(ctx context.Context, record stele.ConsumerRecord) error {
		out.output(string(record.Value))
		return handle(ctx, record)
	})
}

func working(ctx context.Context, node *watchedNode, out *console) error {
	q, err := node.EnsureQueue(ctx, "emails", "sender", stele.QueueConfig{})
	if err != nil {
		return err
	}
	return work(ctx, watchedQueue{q, out}, out)
}

// The following programs are paraphrases, because the originals use real files or create their own data.

// greet writes a record and reads it back by its offset.
func greet(ctx context.Context, node *watchedNode, out *console) error {
	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		return err
	}
	defer producer.Close(ctx)

	pos, err := producer.Produce(ctx, "greetings", stele.Record{Value: []byte("readme-1")})
	if err != nil {
		return err
	}
	reader, err := node.NewReader(ctx, stele.TopicPartition{Topic: "greetings"}, stele.FromOffset(pos[0].Offset))
	if err != nil {
		return err
	}
	defer reader.Close()

	view, err := reader.Fetch(ctx, 1<<20)
	if err != nil {
		return err
	}
	for view.Next() {
		out.output(string(view.Record().Value))
	}
	return view.Err()
}

// follow is the example of Store.Follow, as a service that goes on after it has caught up.
func follow(ctx context.Context, node *watchedNode, out *console) error {
	store, err := kv.Open(ctx, node.Node, aged.Store, kv.Config{})
	if err != nil {
		return err
	}

	keys := map[string]bool{}
	for change, err := range store.Follow(ctx, "") {
		if err != nil {
			return err
		}
		for _, event := range change.Events {
			keys[event.Key] = !event.Deleted
		}

		if !change.CaughtUp {
			continue
		}
		if !keys[aged.LastingKey] || keys[aged.ExpiredKey] {
			return fmt.Errorf("the copy has the keys %v", keys)
		}
		out.output("keys-1")
	}
	return nil
}

// backUp writes one backup, to a file that is as slow or as broken as the console.
func backUp(ctx context.Context, node *watchedNode, out *console) error {
	if out.hasHandled("backup-1") {
		return nil
	}

	_, err := backup.Write(ctx, node.Node, slowFile{out}, backup.Config{})
	if err == nil {
		out.output("backup-1")
	}
	return err
}

type slowFile struct{ console *console }

func (f slowFile) Write(data []byte) (int, error) {
	err := recovered(func() error {
		f.console.obstacle()
		return nil
	})
	if err != nil {
		return 0, err
	}
	return len(data), nil
}
