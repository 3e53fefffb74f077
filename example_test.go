package stele_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"time"

	"github.com/stelelog/stele"
)

// Open a single node, write a record and read it back.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close(ctx)

	// EnsureTopic creates the topic if it is missing, so a program can call it at every start.
	_, err = node.EnsureTopic(ctx, "greetings", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	if err != nil {
		log.Fatal(err)
	}

	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	defer producer.Close(ctx)
	_, err = producer.Produce(ctx, "greetings", stele.Record{Value: []byte("hello")})
	if err != nil {
		log.Fatal(err)
	}

	reader, err := node.NewReader(ctx, stele.TopicPartition{Topic: "greetings"}, stele.FromStart())
	if err != nil {
		log.Fatal(err)
	}
	defer reader.Close()
	view, err := reader.Fetch(ctx, 1<<20)
	if err != nil {
		log.Fatal(err)
	}
	for view.Next() {
		fmt.Printf("%d: %s\n", view.Offset(), view.Record().Value)
	}
	if err := view.Err(); err != nil {
		log.Fatal(err)
	}
	// Output: 0: hello
}

// Records with the same key go to the same partition, in order.
func ExampleProducer() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close(ctx)

	_, err = node.EnsureTopic(ctx, "payments", stele.TopicConfig{Partitions: 3, Retention: stele.Retention{Age: 24 * time.Hour}})
	if err != nil {
		log.Fatal(err)
	}
	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	defer producer.Close(ctx)

	key := []byte("customer-7")
	positions, err := producer.Produce(ctx, "payments",
		stele.Record{Key: key, Value: []byte("authorized")},
		stele.Record{Key: key, Value: []byte("captured")},
	)
	if err != nil {
		log.Fatal(err)
	}
	for _, pos := range positions {
		fmt.Println(pos.Offset, pos.Partition == stele.PartitionOf(key, 3))
	}
	// Output:
	// 0 true
	// 1 true
}

// ProduceAsync reports each result to a callback, and Flush waits for the callbacks.
func ExampleProducer_async() {
	ctx := context.Background()
	node, cleanup := openOrders(ctx)
	defer cleanup()

	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	defer producer.Close(ctx)

	for _, value := range []string{"placed", "paid"} {
		producer.ProduceAsync(ctx, "orders", stele.Record{Value: []byte(value)}, func(pos stele.Position, err error) {
			fmt.Println(value, pos.Offset, err)
		})
	}
	if err := producer.Flush(ctx); err != nil {
		log.Fatal(err)
	}
	// Output:
	// placed 0 <nil>
	// paid 1 <nil>
}

// Resume reading from a saved offset.
func ExampleReader() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close(ctx)

	_, err = node.EnsureTopic(ctx, "orders", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	if err != nil {
		log.Fatal(err)
	}

	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	defer producer.Close(ctx)
	for _, value := range []string{"placed", "paid", "shipped"} {
		if _, err := producer.Produce(ctx, "orders", stele.Record{Value: []byte(value)}); err != nil {
			log.Fatal(err)
		}
	}

	saved := stele.Offset(1)
	reader, err := node.NewReader(ctx, stele.TopicPartition{Topic: "orders"}, stele.FromOffset(saved))
	if err != nil {
		log.Fatal(err)
	}
	defer reader.Close()

	for record, err := range reader.Records(ctx) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%d: %s\n", record.Offset, record.Value)
		if string(record.Value) == "shipped" {
			break // Records would wait for more
		}
	}
	fmt.Println("resume at", reader.Offset())
	// Output:
	// 1: paid
	// 2: shipped
	// resume at 3
}

// Read to the current end of a partition without copying the records.
func ExampleView() {
	ctx := context.Background()
	node, cleanup := openOrders(ctx, "placed", "paid")
	defer cleanup()

	partition := stele.TopicPartition{Topic: "orders"}
	tail, err := node.NewReader(ctx, partition, stele.FromEnd())
	if err != nil {
		log.Fatal(err)
	}
	end := tail.Offset()
	tail.Close()

	reader, err := node.NewReader(ctx, partition, stele.FromStart())
	if err != nil {
		log.Fatal(err)
	}
	defer reader.Close()
	for reader.Offset() < end {
		view, err := reader.Fetch(ctx, 1<<20)
		if err != nil {
			log.Fatal(err)
		}
		for view.Next() {
			fmt.Printf("%d: %s\n", view.Offset(), view.Record().Value)
		}
		if err := view.Err(); err != nil {
			log.Fatal(err)
		}
	}
	// Output:
	// 0: placed
	// 1: paid
}

func ExampleOutcomeOf() {
	ctx := context.Background()
	node, cleanup := openOrders(ctx)
	defer cleanup()

	if _, err := node.CreateTopic(ctx, "orders", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}}); err != nil {
		switch stele.OutcomeOf(err) {
		case stele.OutcomeRetry:
			fmt.Println("nothing happened; try again")
		case stele.OutcomeRefused:
			fmt.Println("refused; topic exists:", errors.Is(err, stele.ErrTopicExists))
		case stele.OutcomeUnknown:
			fmt.Println("the topic may have been created")
		}
	}
	// Output: refused; topic exists: true
}

func ExampleNode_AddPartitions() {
	ctx := context.Background()
	node, cleanup := openOrders(ctx)
	defer cleanup()

	orders, err := node.AddPartitions(ctx, "orders", 4)
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(len(orders.Partitions))
	// Output: 4
}

func ExampleNode_SetRetention() {
	ctx := context.Background()
	node, cleanup := openOrders(ctx)
	defer cleanup()

	orders, err := node.SetRetention(ctx, "orders", stele.Retention{Age: 24 * time.Hour, Bytes: 10 << 30})
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(orders.Config.Retention.Age)
	// Output: 24h0m0s
}

func ExampleNode_UndeleteTopic() {
	ctx := context.Background()
	node, cleanup := openOrders(ctx, "placed")
	defer cleanup()

	if err := node.DeleteTopic(ctx, "orders", stele.WithGrace(72*time.Hour)); err != nil {
		log.Fatal(err)
	}
	orders, err := node.UndeleteTopic(ctx, "orders")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(orders.Name, orders.State)
	// Output: orders active
}

func ExampleNode_ReadyHandler() {
	ctx := context.Background()
	node, cleanup := openOrders(ctx)
	defer cleanup()

	mux := http.NewServeMux()
	mux.Handle("GET /ready", node.ReadyHandler())

	response := httptest.NewRecorder()
	mux.ServeHTTP(response, httptest.NewRequestWithContext(ctx, "GET", "/ready", nil))
	fmt.Println(response.Code)
	// Output: 200
}

// Process records in a consumer group, which stores its offsets in the cluster.
func ExampleNode_NewConsumer() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close(ctx)

	_, err = node.EnsureTopic(ctx, "orders", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	if err != nil {
		log.Fatal(err)
	}

	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	defer producer.Close(ctx)
	for _, value := range []string{"placed", "paid", "shipped"} {
		if _, err := producer.Produce(ctx, "orders", stele.Record{Value: []byte(value)}); err != nil {
			log.Fatal(err)
		}
	}

	consumer, err := node.NewConsumer(ctx, stele.ConsumerConfig{Group: "billing", Topics: []string{"orders"}})
	if err != nil {
		log.Fatal(err)
	}
	defer consumer.Close(ctx)

	// Run works until its context ends. This example stops with one record left.
	running, stop := context.WithCancel(ctx)
	defer stop()
	err = consumer.Run(running, func(_ context.Context, record stele.ConsumerRecord) error {
		fmt.Printf("%s\n", record.Value)
		if string(record.Value) == "paid" {
			stop()
		}
		return nil
	})
	if !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}

	info, err := node.DescribeGroup(ctx, "billing")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("lag:", info.Lag)
	// Output:
	// placed
	// paid
	// lag: 1
}

// Read all partitions of a topic, stop early, and continue from a cursor.
func ExampleNode_NewTopicReader() {
	ctx := context.Background()
	node, cleanup := openOrders(ctx, "placed", "paid", "shipped")
	defer cleanup()

	var saved stele.Cursor
	for run := range 2 {
		reader, err := node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"orders"}, Cursor: saved, StopAtEnd: true})
		if err != nil {
			log.Fatal(err)
		}
		for record, err := range reader.Records(ctx) {
			if err != nil {
				log.Fatal(err)
			}
			fmt.Printf("run %d: %s\n", run, record.Value)
			if string(record.Value) == "paid" {
				break
			}
		}
		saved = reader.Cursor()
		reader.Close()
	}
	// Output:
	// run 0: placed
	// run 0: paid
	// run 1: shipped
}

// Process the records of a topic as jobs. Any number of workers, on any nodes, can call Run.
func ExampleNode_EnsureQueue() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)

	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close(ctx)

	_, err = node.EnsureTopic(ctx, "orders", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	if err != nil {
		log.Fatal(err)
	}

	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	defer producer.Close(ctx)
	for _, value := range []string{"tea", "coffee"} {
		if _, err := producer.Produce(ctx, "orders", stele.Record{Value: []byte(value)}); err != nil {
			log.Fatal(err)
		}
	}

	q, err := node.EnsureQueue(ctx, "orders", "shipping", stele.QueueConfig{})
	if err != nil {
		log.Fatal(err)
	}

	// Run works until its context ends. This example stops after the second job.
	running, stop := context.WithCancel(ctx)
	defer stop()
	err = q.Run(running, func(_ context.Context, m stele.QueueMessage) error {
		fmt.Printf("ship %s\n", m.Value)
		if m.Offset == 1 {
			stop()
		}
		return nil // acknowledges the record; an error retries it
	})
	if !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
	// Output:
	// ship tea
	// ship coffee
}

func ExampleNode_Attach() {
	ctx := context.Background()
	node, cleanup := openOrders(ctx)
	defer cleanup()

	if _, err := node.CreateTopic(ctx, "reminders", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}}); err != nil {
		log.Fatal(err)
	}
	if err := node.Attach(ctx, "orders", "reminders", stele.AttachConfig{Delay: 50 * time.Millisecond}); err != nil {
		log.Fatal(err)
	}
	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	defer producer.Close(ctx)
	if _, err := producer.Produce(ctx, "orders", stele.Record{Value: []byte("tea")}); err != nil {
		log.Fatal(err)
	}

	reader, err := node.NewReader(ctx, stele.TopicPartition{Topic: "reminders"}, stele.FromStart())
	if err != nil {
		log.Fatal(err)
	}
	defer reader.Close()
	for r, err := range reader.Records(ctx) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("How was your %s?\n", r.Value)
		break
	}
	// Output: How was your tea?
}

func ExampleNode_CompactTopic() {
	ctx := context.Background()
	node, cleanup := openOrders(ctx)
	defer cleanup()

	if _, err := node.CreateTopic(ctx, "prices", stele.TopicConfig{Compact: true}); err != nil {
		log.Fatal(err)
	}
	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	for _, price := range []string{"3", "4", "5"} {
		if _, err := producer.Produce(ctx, "prices", stele.Record{Key: []byte("tea"), Value: []byte(price)}); err != nil {
			log.Fatal(err)
		}
	}
	if err := node.CompactTopic(ctx, "prices"); err != nil { // otherwise done in the background
		log.Fatal(err)
	}
	reader, err := node.NewReader(ctx, stele.TopicPartition{Topic: "prices"}, stele.FromStart())
	if err != nil {
		log.Fatal(err)
	}
	view, err := reader.Fetch(ctx, 1<<20)
	if err != nil {
		log.Fatal(err)
	}
	for view.Next() {
		fmt.Printf("%d: %s=%s\n", view.Offset(), view.Record().Key, view.Record().Value)
	}
	// Output: 2: tea=5
}

func ExampleConflictError() {
	ctx := context.Background()
	node, cleanup := openOrders(ctx, "placed")
	defer cleanup()

	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	for _, event := range []string{"shipped", "canceled"} { // both were decided after reading offset 0
		err := producer.ProduceIf(ctx, stele.TopicPartition{Topic: "orders"}, 1, stele.Record{Value: []byte(event)})
		if conflict, ok := errors.AsType[*stele.ConflictError](err); ok {
			fmt.Println(event, "lost; the next offset is", conflict.Next)
		} else if err != nil {
			log.Fatal(err)
		}
	}
	// Output: canceled lost; the next offset is 2
}

func ExampleNode_DeleteRecords() {
	ctx := context.Background()
	node, cleanup := openOrders(ctx, "placed", "paid", "shipped")
	defer cleanup()

	orders := stele.TopicPartition{Topic: "orders"}
	if err := node.DeleteRecords(ctx, orders, 2); err != nil {
		log.Fatal(err)
	}
	reader, err := node.NewReader(ctx, orders, stele.FromStart())
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(reader.Offset())
	// Output: 2
}

// Write without waiting for any disk, then wait once for all records.
func ExampleAcks() {
	ctx := context.Background()
	node, cleanup := openWithTopic(ctx, stele.Config{}, "clicks")
	defer cleanup()

	producer, err := node.NewProducer(stele.ProducerConfig{Acks: stele.AcksNone})
	if err != nil {
		log.Fatal(err)
	}
	for range 1000 {
		if _, err := producer.Produce(ctx, "clicks", stele.Record{Value: []byte("/home")}); err != nil {
			log.Fatal(err)
		}
	}
	if err := producer.Close(ctx); err != nil {
		log.Fatal(err)
	}
	ranges, err := node.Offsets(ctx, "clicks")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(ranges[0].End, "records")
	// Output: 1000 records
}

func ExampleValidationError() {
	ctx := context.Background()
	node, cleanup := openWithTopic(ctx, stele.Config{
		Validate: func(_ context.Context, _ string, record stele.Record) error {
			if len(record.Key) == 0 {
				return errors.New("an order needs a customer")
			}
			return nil
		},
	}, "orders")
	defer cleanup()

	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	defer producer.Close(ctx)
	_, err = producer.Produce(ctx, "orders", stele.Record{Key: []byte("customer-7")}, stele.Record{})
	if invalid, ok := errors.AsType[*stele.ValidationError](err); ok {
		fmt.Printf("record %d: %v\n", invalid.Record, invalid.Err)
	}
	// Output: record 1: an order needs a customer
}

// openOrders opens a temporary node whose topic "orders" has one partition with the
// given values.
func openOrders(ctx context.Context, values ...string) (node *stele.Node, cleanup func()) {
	node, cleanup = openWithTopic(ctx, stele.Config{}, "orders")

	producer, err := node.NewProducer(stele.ProducerConfig{})
	if err != nil {
		log.Fatal(err)
	}
	defer producer.Close(ctx)
	for _, value := range values {
		_, err := producer.Produce(ctx, "orders", stele.Record{Value: []byte(value)})
		if err != nil {
			log.Fatal(err)
		}
	}
	return node, cleanup
}

// openWithTopic opens a single node in a temporary directory and creates a topic.
func openWithTopic(ctx context.Context, cfg stele.Config, name string) (node *stele.Node, cleanup func()) {
	var err error
	if cfg.Dir, err = os.MkdirTemp("", "stele"); err != nil {
		log.Fatal(err)
	}
	if node, err = stele.Open(ctx, cfg); err != nil {
		log.Fatal(err)
	}
	if _, err = node.CreateTopic(ctx, name, stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}}); err != nil {
		log.Fatal(err)
	}

	return node, func() {
		if err := errors.Join(node.Close(ctx), os.RemoveAll(cfg.Dir)); err != nil {
			log.Fatal(err)
		}
	}
}
