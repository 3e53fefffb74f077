// Mkfixture writes the data directories that package release tests.
package main

import (
	"context"
	"errors"
	"flag"
	"log"
	"strings"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/suite/release"
	"github.com/stelelog/stele/metastore"
)

func main() {
	dir := flag.String("dir", "fixture", "output directory")
	crash := flag.Bool("crash", false, "exit without closing the nodes")
	flag.Parse()
	if err := run(*dir, *crash); err != nil {
		log.Fatal(err)
	}
}

func run(dir string, crash bool) (err error) {
	ctx, cancel := context.WithTimeout(context.Background(), 3*time.Minute)
	defer cancel()

	writeFleet(ctx, dir, crash)

	var node, spare *stele.Node
	for _, cfg := range release.Configs(dir) {
		spare = node
		cfg.NoRebalance = true
		cfg.SegmentBytes = 32 << 10 // small, yet with room for large batches to be written once
		if node, err = stele.Open(ctx, cfg); err != nil {
			return err
		}
		if !crash {
			defer func(n *stele.Node) { err = errors.Join(err, closeNode(ctx, n)) }(node)
		}
	}

	for ctx.Err() == nil {
		if c, err := node.DescribeCluster(ctx); err == nil && c.Version == metastore.NewestVersion {
			break
		}
		time.Sleep(100 * time.Millisecond)
	}

	if err := fill(ctx, node, release.DeletedTopic); err != nil {
		return err
	}
	if err := node.DeleteTopic(ctx, release.DeletedTopic, stele.WithGrace(metastore.MaxDeleteGrace)); err != nil {
		return err
	}

	if err := fill(ctx, node, release.LiveTopic); err != nil {
		return err
	}
	writeFeatures(ctx, dir, node, spare)
	return nil
}

func closeNode(ctx context.Context, node *stele.Node) error {
	err := node.Close(ctx)

	// The archive ends with the last stage of version6 on purpose, so it lacks the later writes.
	if err != nil && strings.HasPrefix(err.Error(), "the node has closed, but the archive may lack") {
		return nil
	}
	return err
}

// fill creates a topic and writes its records with every codec and producer kind.
func fill(ctx context.Context, node *stele.Node, topic string) error {
	if _, err := node.CreateTopic(ctx, topic, stele.TopicConfig{Partitions: release.Partitions, Retention: release.Retention}); err != nil {
		return err
	}
	configs := []stele.ProducerConfig{{Anonymous: true}, {Codec: stele.CodecS2}, {Name: "writer", Codec: stele.CodecZstd}}
	share := release.Records / len(configs)
	for i, cfg := range configs {
		p, err := node.NewProducer(cfg)
		if err != nil {
			return err
		}
		for offset := i * share; offset < (i+1)*share; offset += 2 {
			for part := range uint32(release.Partitions) {
				if _, err := p.ProduceTo(ctx, topic, part, release.Record(topic, part, offset), release.Record(topic, part, offset+1)); err != nil {
					return err
				}
			}
		}
	}
	return nil
}
