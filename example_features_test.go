package stele_test

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/queue"
)

// openQueue starts a node with a queue that has a job for each value.
func openQueue(ctx context.Context, values ...string) (q *stele.Queue, closeNode func()) {
	dir, err := os.MkdirTemp("", "stele")
	exitOnError(err)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	exitOnError(err)
	_, err = node.EnsureTopic(ctx, "emails", stele.TopicConfig{})
	exitOnError(err)
	producer, err := node.NewProducer(stele.ProducerConfig{})
	exitOnError(err)
	defer producer.Close(ctx)
	for _, v := range values {
		_, err = producer.Produce(ctx, "emails", stele.Record{Value: []byte(v)})
		exitOnError(err)
	}
	q, err = node.EnsureQueue(ctx, "emails", "sender", stele.QueueConfig{})
	exitOnError(err)
	return q, func() {
		exitOnError(node.Close(ctx))
		exitOnError(os.RemoveAll(dir))
	}
}

// The service stops while a mail is being sent. The handler finishes, so the mail is sent once.
func ExampleQueue_Work() {
	q, closeNode := openQueue(context.Background(), "welcome")
	defer closeNode()

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	exitOnError(q.Work(ctx, queue.WorkConfig{Workers: 4, Drain: 30 * time.Second}, func(ctx context.Context, m queue.Message) error {
		stop() // as on SIGTERM
		fmt.Printf("sent %s, interrupted: %v\n", m.Value, ctx.Err() != nil)
		return nil
	}))
	// Output: sent welcome, interrupted: false
}

// A job waits for a rate limit without using up its attempts.
func ExampleQueue_Work_snooze() {
	q, closeNode := openQueue(context.Background(), "welcome")
	defer closeNode()

	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	limited := true
	exitOnError(q.Work(ctx, queue.WorkConfig{}, func(_ context.Context, m queue.Message) error {
		fmt.Println("attempt", m.Attempt)
		if limited {
			limited = false
			return queue.Snooze(10 * time.Millisecond)
		}
		stop()
		return nil
	}))
	// Output:
	// attempt 1
	// attempt 1
}

func ExampleQueue_Snooze() {
	ctx := context.Background()
	q, closeNode := openQueue(ctx, "welcome")
	defer closeNode()

	messages, err := q.Receive(ctx, 10)
	exitOnError(err)
	exitOnError(q.Snooze(ctx, 10*time.Minute, messages...))
	for job, err := range q.Jobs(ctx, queue.JobDelayed) {
		exitOnError(err)
		fmt.Printf("%s has used %d attempts\n", job.Value, job.Attempts)
	}
	// Output: welcome has used 0 attempts
}

func ExampleQueue_Pause() {
	ctx := context.Background()
	q, closeNode := openQueue(ctx, "welcome")
	defer closeNode()

	exitOnError(q.Pause(ctx))
	messages, err := q.ReceiveWithin(ctx, 10, 0)
	exitOnError(err)
	fmt.Println("paused:", len(messages))

	exitOnError(q.Resume(ctx))
	messages, err = q.ReceiveWithin(ctx, 10, 0)
	exitOnError(err)
	fmt.Println("resumed:", len(messages))
	// Output:
	// paused: 0
	// resumed: 1
}

func ExampleQueue_Resume() {
	ctx := context.Background()
	q, closeNode := openQueue(ctx)
	defer closeNode()
	exitOnError(q.Pause(ctx))

	exitOnError(q.Resume(ctx))
	status, err := q.Status(ctx)
	exitOnError(err)
	fmt.Println("paused:", status.Paused)
	// Output: paused: false
}

func ExampleQueue_Cancel() {
	ctx := context.Background()
	q, closeNode := openQueue(ctx, "welcome", "spam")
	defer closeNode()

	for job, err := range q.Jobs(ctx, queue.JobWaiting) {
		exitOnError(err)
		if string(job.Value) == "spam" {
			canceled, err := q.Cancel(ctx, job.Partition, job.Offset)
			exitOnError(err)
			fmt.Println("canceled:", canceled)
		}
	}
	// Output: canceled: true
}

// A batch program works until the queue has been empty for a moment.
func ExampleQueue_ReceiveWithin() {
	ctx := context.Background()
	q, closeNode := openQueue(ctx, "welcome", "invoice")
	defer closeNode()

	for {
		messages, err := q.ReceiveWithin(ctx, 100, 10*time.Millisecond)
		exitOnError(err)
		if len(messages) == 0 {
			break
		}
		fmt.Println("sending", len(messages))
		exitOnError(q.Ack(ctx, messages...))
	}
	// Output: sending 2
}

// Another framework keeps only a string for each message.
func ExampleQueue_AckReceipts() {
	ctx := context.Background()
	q, closeNode := openQueue(ctx, "welcome")
	defer closeNode()
	messages, err := q.Receive(ctx, 1)
	exitOnError(err)
	text, err := messages[0].Receipt.MarshalText()
	exitOnError(err)

	// Later, on any node:
	var receipt queue.Receipt
	exitOnError(receipt.UnmarshalText(text))
	fmt.Println(q.AckReceipts(ctx, receipt))
	// Output: <nil>
}

func ExampleQueue_NackReceipts() {
	ctx := context.Background()
	q, closeNode := openQueue(ctx, "welcome")
	defer closeNode()
	messages, err := q.Receive(ctx, 1)
	exitOnError(err)

	exitOnError(q.NackReceipts(ctx, 0, messages[0].Receipt))
	messages, err = q.Receive(ctx, 1)
	exitOnError(err)
	fmt.Println("attempt", messages[0].Attempt)
	// Output: attempt 2
}

func ExampleNode_Transform() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	exitOnError(err)
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: dir, JournalBytes: 1 << 20, DiskReserve: 1 << 20})
	exitOnError(err)
	defer node.Close(ctx)
	for _, name := range []string{"orders", "audit", "labels"} {
		_, err = node.EnsureTopic(ctx, name, stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
		exitOnError(err)
	}

	// Write to two topics atomically.
	transactor, err := node.NewTransactor(ctx, stele.TransactorConfig{})
	exitOnError(err)
	defer transactor.Close(ctx)
	tx := transactor.Begin()
	defer tx.Abort()
	exitOnError(tx.Produce(ctx, "orders", stele.Record{Value: []byte("tea")}))
	exitOnError(tx.Produce(ctx, "audit", stele.Record{Value: []byte("order placed")}))
	exitOnError(tx.Commit(ctx))

	// Turn each order into exactly one label, until the node closes.
	label := func(ctx context.Context, tx *stele.Tx, order stele.ConsumerRecord) error {
		return tx.Produce(ctx, "labels", stele.Record{Value: bytes.ToUpper(order.Value)})
	}
	go func() {
		log.Print(node.Transform(ctx, stele.ConsumerConfig{Group: "labeler", Topics: []string{"orders"}}, label))
	}()

	reader, err := node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"labels"}})
	exitOnError(err)
	defer reader.Close()
	for record, err := range reader.Records(ctx) {
		exitOnError(err)
		fmt.Printf("%s\n", record.Value)
		break
	}
	// Output: TEA
}

func ExampleNode_Accept() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	exitOnError(err)
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: dir, JournalBytes: 1 << 20, DiskReserve: 1 << 20})
	exitOnError(err)
	defer node.Close(ctx)
	_, err = node.EnsureTopic(ctx, "clicks", stele.TopicConfig{Partitions: 1, Retention: stele.Retention{Age: 24 * time.Hour}})
	exitOnError(err)

	delivery, err := node.Accept(ctx, "clicks", stele.Record{Value: []byte("/home")}, stele.Record{Value: []byte("/cart")})
	exitOnError(err)                // the records are on this node's disk
	exitOnError(delivery.Wait(ctx)) // and now in the topic

	offsets, err := node.Offsets(ctx, "clicks")
	exitOnError(err)
	fmt.Println(int64(offsets[0].End), "records")
	// Output: 2 records
}

func exitOnError(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

// Each run of a report reads what is new since the cursor of the previous run.
func ExampleTopicReader_Cursor() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	exitOnError(err)
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	exitOnError(err)
	defer node.Close(ctx)
	_, err = node.CreateTopic(ctx, "orders", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	exitOnError(err)
	producer, err := node.NewProducer(stele.ProducerConfig{})
	exitOnError(err)
	defer producer.Close(ctx)

	var cursor stele.Cursor // text; store it together with the report
	for run, order := range []string{"tea", "jam"} {
		_, err = producer.Produce(ctx, "orders", stele.Record{Value: []byte(order)})
		exitOnError(err)

		reader, err := node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"orders"}, Cursor: cursor, StopAtEnd: true})
		exitOnError(err)
		for record, err := range reader.Records(ctx) {
			exitOnError(err)
			fmt.Printf("run %d: %s\n", run, record.Value)
		}
		cursor = reader.Cursor()
		reader.Close()
	}
	// Output:
	// run 0: tea
	// run 1: jam
}
