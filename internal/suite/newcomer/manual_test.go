//go:build integration

package newcomer

// This file holds the manual's blocks, word for word. Only the parameters differ: fmt is a console that can be slow or
// broken, and node gives each program a group or queue of its own.

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/typed"
)

func readPartition(ctx context.Context, node *watchedNode, fmt *console) error {
	reader, err := node.NewReader(ctx, stele.TopicPartition{Topic: "orders", Partition: 3}, stele.FromStart())
	if err != nil {
		return err
	}
	defer reader.Close()
	for record, err := range reader.Records(ctx) {
		if err != nil {
			return err
		}
		fmt.Printf("%d: %s\n", record.Offset, record.Value)
	}
	return nil
}

func readTopic(ctx context.Context, node *watchedNode, fmt *console) error {
	var saved stele.Cursor // from an earlier run, or empty
	all, err := node.NewTopicReader(ctx, stele.TopicReaderConfig{
		Topics:    []string{"orders"},
		Cursor:    saved,
		StopAtEnd: true,
	})
	if err != nil {
		return err
	}
	defer all.Close()

	for record, err := range all.Records(ctx) {
		if err != nil {
			return err
		}
		fmt.Printf("%d/%d: %s\n", record.Partition, record.Offset, record.Value)
	}
	saved = all.Cursor()

	node.saved = saved
	return nil
}

func consume(ctx context.Context, node *watchedNode, fmt *console) error {
	consumer, err := node.NewConsumer(ctx, stele.ConsumerConfig{
		Group:       "billing",
		Topics:      []string{"orders"},
		DeadLetter:  "billing-failed", // an existing topic
		MaxAttempts: 100,              // retry for over an hour; the default of 5 takes 15 s
	})
	if err != nil {
		return err
	}
	defer consumer.Close(context.WithoutCancel(ctx)) // before closing the node
	return consumer.Run(ctx, func(ctx context.Context, r stele.ConsumerRecord) error {
		var order struct{ Item string }
		if err := json.Unmarshal(r.Value, &order); err != nil {
			return queue.Permanent(err) // a dead letter at once
		}
		fmt.Println(order.Item)
		return nil // the record will be committed
	})
}

func bill(ctx context.Context, consumer watchedConsumer, fmt *console) error {
	for {
		records, err := consumer.Poll(ctx)
		if err != nil {
			return err
		}
		fmt.Println("processing", len(records), "records")
		// A finished batch is committed even if ctx has ended meanwhile.
		if err := consumer.Commit(context.WithoutCancel(ctx)); err != nil && !errors.Is(err, stele.ErrRevoked) {
			return err
		}
	}
}

func transform(ctx context.Context, node *watchedNode, _ *console) error {
	group := stele.ConsumerConfig{Group: "billing", Topics: []string{"orders"}}
	return node.Transform(ctx, group, func(ctx context.Context, tx *stele.Tx, order stele.ConsumerRecord) error {
		if err := tx.Produce(ctx, "invoices", order.Record); err != nil {
			return err
		}
		return tx.Produce(ctx, "shipments", order.Record)
	})
}

func runQueue(ctx context.Context, node *watchedNode, fmt *console) error {
	q, err := node.EnsureQueue(ctx, "emails", "sender", stele.QueueConfig{DeadLetter: "emails-failed", MaxAttempts: 100})
	if err != nil {
		return err
	}
	return q.Run(ctx, func(ctx context.Context, job stele.QueueMessage) error {
		_, err := fmt.Printf("attempt %d: %s\n", job.Attempt, job.Value)
		return err
	})
}

func work(ctx context.Context, q watchedQueue, fmt *console) error {
	for {
		jobs, err := q.Receive(ctx, 100)
		if err != nil {
			return err
		}
		fmt.Println("processing", len(jobs), "jobs") // within Visibility, or call Extend
		if err := q.Ack(ctx, jobs...); err != nil && !errors.Is(err, stele.ErrStaleReceipt) {
			return err
		}
	}
}

type Order struct{ ID, Customer string }

var orders = typed.JSON("orders", func(o Order) string { return o.Customer })

type Total struct {
	Orders int64
	Next   int64 // follows the last offset counted
}

// count returns a handler for Consumer.Run that counts each customer's orders, per partition.
func count(store *kv.Store) func(context.Context, stele.ConsumerRecord) error {
	totals := typed.JSONStore[Total](store)
	return orders.HandleRecord(func(ctx context.Context, o Order, r stele.ConsumerRecord) error {
		key := fmt.Sprintf("%s/%d", o.Customer, r.Partition)
		_, err := totals.Modify(ctx, key, func(old typed.Entry[Total]) (kv.Op, error) {
			if int64(r.Offset) < old.Value.Next {
				return kv.Check(key, old.Revision), nil // already counted
			}
			return totals.Op(key, Total{Orders: old.Value.Orders + 1, Next: int64(r.Offset) + 1})
		})
		return err
	})
}
