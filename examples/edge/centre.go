package main

import (
	"context"
	"fmt"
	"strings"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
)

// runCentre needs no code for the mirrors. Its topics are ordinary ones.
func runCentre(ctx context.Context, node *stele.Node) error {
	consumer, err := node.NewConsumer(ctx, stele.ConsumerConfig{Group: "report", Topics: []string{"readings"}})
	if err != nil {
		return err
	}
	defer consumer.Close(context.WithoutCancel(ctx))

	g, ctx := errgroup.WithContext(ctx)
	go monitor(ctx, node)
	g.Go(func() error {
		return consumer.Run(ctx, func(_ context.Context, r stele.ConsumerRecord) error {
			_, err := fmt.Printf("%s: %s\n", sourceOf(r.Headers), r.Value)
			return err
		})
	})
	g.Go(func() error {
		return storeInput(ctx, node, "settings", func(line string) (stele.Record, error) {
			key, value, _ := strings.Cut(line, "=")
			return stele.Record{Key: []byte(key), Value: []byte(value)}, nil
		})
	})
	return g.Wait()
}

// sourceOf returns the device that has sent a record. The members have checked this header, whereas a key can be anything.
func sourceOf(headers []stele.Header) string {
	for _, h := range headers {
		if h.Key == "stele-mirror-source" {
			return string(h.Value)
		}
	}
	return centreName
}
