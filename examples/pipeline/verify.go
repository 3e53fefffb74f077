package main

import (
	"context"
	"fmt"

	"github.com/stelelog/stele"
)

// verify checks that each topic has exactly one record for each order.
func verify(ctx context.Context, node *stele.Node) error {
	for _, topic := range []string{"orders", "invoices", "shipments", "reminders"} {
		if err := awaitOrders(ctx, node, topic); err != nil {
			return fmt.Errorf("%s: %w", topic, err)
		}

		ranges, err := node.Offsets(ctx, topic)
		if err != nil {
			return err
		}
		var total stele.Offset
		for _, r := range ranges {
			total += r.End
		}
		if total != orders {
			return fmt.Errorf("%s: %d records for %d orders", topic, total, orders)
		}
		fmt.Printf("%s: %d records, none lost or repeated\n", topic, total)
	}
	return nil
}

// awaitOrders reads a topic until it has seen the key of every order.
func awaitOrders(ctx context.Context, node *stele.Node, topic string) error {
	reader, err := node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{topic}})
	if err != nil {
		return err
	}
	defer reader.Close()

	seen := map[string]bool{}
	for record, err := range reader.Records(ctx) {
		if err != nil {
			return fmt.Errorf("after %d of %d orders: %w", len(seen), orders, err)
		}
		seen[string(record.Key)] = true
		if len(seen) == orders {
			break
		}
	}
	return nil
}
