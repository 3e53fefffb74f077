package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"os"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

// verify reads the topic and the store through a client.
func verify(ctx context.Context, f *fleet, acknowledged []string) error {
	if len(acknowledged) == 0 {
		return errors.New("no order was acknowledged")
	}

	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	client, err := stele.Connect(ctx, stele.ClientConfig{
		Cluster:    "shop",
		Addrs:      []string{f.list()[0].peer},
		Secret:     []byte(f.secret),
		LogHandler: slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}),
	})
	if err != nil {
		return err
	}
	defer client.Abort() // it has written nothing

	copies, err := countOrders(ctx, client)
	if err != nil {
		return fmt.Errorf("read the orders: %w", err)
	}
	statuses, err := readStatuses(ctx, client)
	if err != nil {
		return fmt.Errorf("read the statuses: %w", err)
	}

	for _, id := range acknowledged {
		if copies[id] != 1 || statuses[id] != "placed "+id {
			return fmt.Errorf("%s is stored %d times, and has the status %q", id, copies[id], statuses[id])
		}
	}
	fmt.Println("the new machines hold every acknowledged order exactly once, and its key")
	return nil
}

// readStatuses returns the contents of the store.
func readStatuses(ctx context.Context, client *stele.Node) (map[string]string, error) {
	store, err := kv.Open(ctx, client, "statuses", kv.Config{})
	if err != nil {
		return nil, err
	}

	statuses := map[string]string{}
	for entry, err := range store.All(ctx, "") {
		if err != nil {
			return nil, err
		}
		statuses[entry.Key] = string(entry.Value)
	}
	return statuses, nil
}

// countOrders returns how often the topic holds each order.
func countOrders(ctx context.Context, client *stele.Node) (map[string]int, error) {
	reader, err := client.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"orders"}, StopAtEnd: true})
	if err != nil {
		return nil, err
	}
	defer reader.Close()

	copies := map[string]int{}
	for record, err := range reader.Records(ctx) {
		if err != nil {
			return nil, err
		}
		copies[string(record.Value)]++
	}
	return copies, nil
}
