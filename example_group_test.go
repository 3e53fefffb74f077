package stele_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/stelelog/stele"
)

// When a record keeps failing, the consumer copies it to a dead-letter topic and continues with the
// next record. A second group can process the dead letters later.
func ExampleConsumerConfig_deadLetter() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close(ctx)

	_, err = node.EnsureTopic(ctx, "orders", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	if err != nil {
		log.Fatal(err)
	}

	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	defer producer.Close(ctx)
	for _, value := range []string{"garbled", "paid"} {
		if _, err := producer.Produce(ctx, "orders", stele.Record{Value: []byte(value)}); err != nil {
			log.Fatal(err)
		}
	}

	if _, err := node.EnsureTopic(ctx, "billing-failed", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}}); err != nil {
		log.Fatal(err)
	}
	consumer, err := node.NewConsumer(ctx, stele.ConsumerConfig{
		Group:       "billing",
		Topics:      []string{"orders"},
		RetryDelay:  time.Millisecond,
		MaxAttempts: 2, // in production, retry for an hour
		DeadLetter:  "billing-failed",
	})
	if err != nil {
		log.Fatal(err)
	}
	defer consumer.Close(ctx)

	running, stop := context.WithCancel(ctx)
	defer stop()
	err = consumer.Run(running, func(_ context.Context, record stele.ConsumerRecord) error {
		fmt.Printf("%s\n", record.Value)
		if string(record.Value) == "garbled" {
			return errors.New("not an order")
		}
		stop()
		return nil
	})
	if !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}

	// Later, the handler has been fixed.
	running, stop = context.WithCancel(ctx)
	defer stop()
	err = processAgain(running, node, func(_ context.Context, record stele.ConsumerRecord) error {
		fmt.Printf("%s, again\n", record.Value)
		stop()
		return nil
	})
	if !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
	// Output:
	// garbled
	// garbled
	// paid
	// garbled, again
}

// processAgain passes the dead letters of the group "billing" to handle, until that fails or ctx ends.
func processAgain(ctx context.Context, node *stele.Node, handle func(context.Context, stele.ConsumerRecord) error) error {
	letters, err := node.NewConsumer(ctx, stele.ConsumerConfig{Group: "billing-again", Topics: []string{"billing-failed"}})
	if err != nil {
		return err
	}
	defer letters.Close(context.WithoutCancel(ctx))

	return letters.Run(ctx, handle)
}

// Change a group's offset while its consumer runs. The consumer loses the partition and gets it
// back, so with ResumeOnRevoke the seek also resumes a paused partition.
func ExampleNode_SeekGroup() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close(ctx)

	_, err = node.EnsureTopic(ctx, "orders", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	if err != nil {
		log.Fatal(err)
	}

	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	defer producer.Close(ctx)
	for _, value := range []string{"placed", "paid", "shipped"} {
		if _, err := producer.Produce(ctx, "orders", stele.Record{Value: []byte(value)}); err != nil {
			log.Fatal(err)
		}
	}

	consumer, err := node.NewConsumer(ctx, stele.ConsumerConfig{Group: "billing", Topics: []string{"orders"}, ResumeOnRevoke: true})
	if err != nil {
		log.Fatal(err)
	}
	defer consumer.Close(ctx)

	poll := func() {
		records, err := consumer.Poll(ctx)
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("from %s\n", records[0].Value)
	}
	poll()

	if err := consumer.Pause(stele.TopicPartition{Topic: "orders"}); err != nil {
		log.Fatal(err)
	}
	if err := node.SeekGroup(ctx, "billing", "orders", stele.FromOffset(1)); err != nil {
		log.Fatal(err)
	}
	poll()
	// Output:
	// from placed
	// from paid
}
