package stele_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"github.com/stelelog/stele"
)

// A record that keeps failing is retried in place and then set aside, and the group moves on. A second
// group processes such records again.
func ExampleConsumerConfig_deadLetter() {
	ctx := context.Background()
	node, cleanup := openOrders(ctx, "garbled", "paid")
	defer cleanup()

	if _, err := node.EnsureTopic(ctx, "billing-failed", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}}); err != nil {
		log.Fatal(err)
	}
	consumer, err := node.NewConsumer(ctx, stele.ConsumerConfig{
		Group: "billing", Topics: []string{"orders"},
		RetryDelay: time.Millisecond, MaxAttempts: 2, DeadLetter: "billing-failed", // in production, retry for an hour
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

// Move a group while its consumer runs. Here that also ends a pause, because the consumer loses
// the partition and gets it back.
func ExampleNode_SeekGroup() {
	ctx := context.Background()
	node, cleanup := openOrders(ctx, "placed", "paid", "shipped")
	defer cleanup()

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
