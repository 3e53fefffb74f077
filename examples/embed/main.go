// Embed is the smallest program with a log of its own: one node, one topic and one consumer.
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
	_, err = producer.Produce(ctx, "greetings", stele.Record{Value: []byte("hello")}) // synced on return
	check(err)

	consumer, err := node.NewConsumer(ctx, stele.ConsumerConfig{Group: "printers", Topics: []string{"greetings"}})
	check(err)
	defer consumer.Close(ctx)
	records, err := consumer.Poll(ctx)
	check(err)
	for _, record := range records {
		fmt.Printf("%d: %s\n", record.Offset, record.Value)
	}
	check(consumer.Commit(ctx)) // the next run continues after these records
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
