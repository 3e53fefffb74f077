package fanout_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/stelelog/stele"
)

// Each child topic gets a copy of every order. AttachConfig.Delay would postpone it.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	check(err)
	defer node.Close(ctx)
	for _, name := range []string{"orders", "audit", "surveys"} {
		_, err = node.CreateTopic(ctx, name, stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
		check(err)
	}
	check(node.Attach(ctx, "orders", "audit", stele.AttachConfig{}))
	check(node.Attach(ctx, "orders", "surveys", stele.AttachConfig{}))

	producer, err := node.NewProducer(stele.ProducerConfig{})
	check(err)
	defer producer.Close(ctx)
	_, err = producer.Produce(ctx, "orders", stele.Record{Value: []byte("tea")})
	check(err)

	for _, child := range []string{"audit", "surveys"} {
		reader, err := node.NewReader(ctx, stele.TopicPartition{Topic: child}, stele.FromStart())
		check(err)
		for record, err := range reader.Records(ctx) {
			check(err)
			fmt.Printf("%s: %s\n", child, record.Value)
			break
		}
		reader.Close()
	}
	// Output:
	// audit: tea
	// surveys: tea
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
