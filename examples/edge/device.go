package main

import (
	"context"
	"fmt"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/mirror"
)

// runDevice uses only its own node. The mirrors work in the background whenever the centre can be reached.
func runDevice(ctx context.Context, node *stele.Node, cfg stele.ClientConfig) error {
	centre := mirror.Dial(cfg)
	defer centre.Close()

	g, ctx := errgroup.WithContext(ctx)
	g.Go(func() error { return centre.Pull(ctx, node, mirror.Config{Topic: "settings"}) })
	g.Go(func() error { return centre.Push(ctx, node, mirror.Config{Name: *name, Topic: "readings"}) })
	g.Go(func() error {
		return storeInput(ctx, node, "readings", func(line string) (stele.Record, error) {
			unit, err := setting(ctx, node, "unit")
			return stele.Record{Key: []byte(*name), Value: fmt.Appendf(nil, "%s [%s]", line, unit)}, err
		})
	})
	return g.Wait()
}

// setting returns the latest value of a key in the device's copy of the settings. There are few, so it reads them all.
func setting(ctx context.Context, node *stele.Node, key string) (value string, _ error) {
	reader, err := node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"settings"}, StopAtEnd: true})
	if err != nil {
		return "", err
	}
	defer reader.Close()

	for record, err := range reader.Records(ctx) {
		if err != nil {
			return "", err
		}
		if string(record.Key) == key {
			value = string(record.Value)
		}
	}
	return value, nil
}
