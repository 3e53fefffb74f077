package topic_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/stelelog/stele"
)

// openWithTopic opens a single node in a temporary directory and creates a topic.
func openWithTopic(ctx context.Context, cfg stele.Config, name string) (node *stele.Node, cleanup func()) {
	var err error
	if cfg.Dir, err = os.MkdirTemp("", "stele"); err != nil {
		log.Fatal(err)
	}
	if node, err = stele.Open(ctx, cfg); err != nil {
		log.Fatal(err)
	}
	if _, err = node.CreateTopic(ctx, name, stele.TopicConfig{}); err != nil {
		log.Fatal(err)
	}
	return node, func() { node.Close(ctx); os.RemoveAll(cfg.Dir) }
}

// Write without waiting for any disk, then wait once for all records.
func ExampleAcks() {
	ctx := context.Background()
	node, cleanup := openWithTopic(ctx, stele.Config{}, "clicks")
	defer cleanup()

	producer, err := node.NewProducer(stele.ProducerConfig{Acks: stele.AcksNone})
	if err != nil {
		log.Fatal(err)
	}
	for range 1000 {
		if _, err := producer.Produce(ctx, "clicks", stele.Record{Value: []byte("/home")}); err != nil {
			log.Fatal(err)
		}
	}
	if err := producer.Close(ctx); err != nil {
		log.Fatal(err)
	}
	ranges, err := node.Offsets(ctx, "clicks")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(ranges[0].End, "records")
	// Output: 1000 records
}

func ExampleValidator() {
	ctx := context.Background()
	node, cleanup := openWithTopic(ctx, stele.Config{
		Validate: func(_ context.Context, _ string, record stele.Record) error {
			if len(record.Key) == 0 {
				return errors.New("an order needs a customer")
			}
			return nil
		},
	}, "orders")
	defer cleanup()

	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	defer producer.Close(ctx)
	_, err = producer.Produce(ctx, "orders", stele.Record{Key: []byte("customer-7")}, stele.Record{})
	if invalid, ok := errors.AsType[*stele.ValidationError](err); ok {
		fmt.Printf("record %d: %v\n", invalid.Record, invalid.Err)
	}
	// Output: record 1: an order needs a customer
}
