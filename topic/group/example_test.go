package group_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/group"
)

// A handler's error stops Run. The records before it are committed, so the group resumes
// at the one that failed.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	check(err)
	defer node.Close(ctx)
	_, err = node.EnsureTopic(ctx, "orders", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	check(err)
	producer, err := node.NewProducer(stele.ProducerConfig{})
	check(err)
	defer producer.Close(ctx)
	_, err = producer.Produce(ctx, "orders", stele.Record{Value: []byte("3")}, stele.Record{Value: []byte("many")})
	check(err)

	consumer, err := node.NewConsumer(ctx, stele.ConsumerConfig{Group: "billing", Topics: []string{"orders"}})
	check(err)
	defer consumer.Close(ctx)
	err = consumer.Run(ctx, func(_ context.Context, r stele.ConsumerRecord) error {
		items, err := strconv.Atoi(string(r.Value))
		if err == nil {
			fmt.Println("billed", items, "items")
		}
		return err
	})
	if failed, ok := errors.AsType[*group.RecordError](err); ok {
		fmt.Println("stopped at offset", failed.Offset)
	}

	info, err := node.DescribeGroup(ctx, "billing")
	check(err)
	fmt.Println("lag:", info.Lag)
	// Output:
	// billed 3 items
	// stopped at offset 1
	// lag: 1
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
