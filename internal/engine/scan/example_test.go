package scan_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/stelelog/stele"
)

// Each run of a report reads what is new since the cursor of the previous run.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	check(err)
	defer node.Close(ctx)
	_, err = node.CreateTopic(ctx, "orders", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	check(err)
	producer, err := node.NewProducer(stele.ProducerConfig{})
	check(err)
	defer producer.Close(ctx)

	var cursor stele.Cursor // text; store it together with the report
	for run, order := range []string{"tea", "jam"} {
		_, err = producer.Produce(ctx, "orders", stele.Record{Value: []byte(order)})
		check(err)

		reader, err := node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"orders"}, Cursor: cursor, StopAtEnd: true})
		check(err)
		for record, err := range reader.Records(ctx) {
			check(err)
			fmt.Printf("run %d: %s\n", run, record.Value)
		}
		cursor = reader.Cursor()
		reader.Close()
	}
	// Output:
	// run 0: tea
	// run 1: jam
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
