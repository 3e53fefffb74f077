// Embed is the smallest program with a log of its own: one node, one topic.
package main

import (
	"context"
	"fmt"
	"log"
	"time"

	"github.com/stelelog/stele"
)

func main() {
	ctx := context.Background()
	node, err := stele.Open(ctx, stele.Config{Dir: "hello-data"})
	check(err)
	defer node.Shutdown(ctx) // in a cluster, give it a deadline
	_, err = node.EnsureTopic(ctx, "greetings", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	check(err)
	producer, err := node.NewProducer(stele.ProducerConfig{})
	check(err)
	pos, err := producer.Produce(ctx, "greetings", stele.Record{Value: []byte("hello")}) // synced on return
	check(err)
	reader, err := node.NewReader(ctx, stele.TopicPartition{Topic: "greetings"}, stele.FromOffset(pos[0].Offset))
	check(err)
	defer reader.Close()
	for record, err := range reader.Records(ctx) {
		check(err)
		fmt.Printf("%d: %s\n", record.Offset, record.Value)
		break // the loop would wait for the next record
	}
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
