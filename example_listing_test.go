package stele_test

import (
	"context"
	"fmt"
	"log"
	"os"
	"strings"
	"time"

	"github.com/stelelog/stele"
)

func ExampleQueue_Jobs() {
	var q *stele.Queue // from Node.OpenQueue
	for job, err := range q.Jobs(context.Background(), stele.JobDelayed) {
		if err != nil {
			log.Fatal(err)
		}
		fmt.Printf("%s: attempt %d at %v\n", job.Value, job.Attempts+1, job.Until)
	}
}

func ExampleQueue_DeadLetters() {
	var q *stele.Queue // from Node.OpenQueue
	ctx := context.Background()
	for letter, err := range q.DeadLetters(ctx, stele.FromStart()) {
		if err == nil && !letter.Redriven && strings.Contains(letter.Error, "timeout") {
			_, err = q.RedriveLetter(ctx, letter.Offset)
		}
		if err != nil {
			log.Fatal(err)
		}
	}
}

func ExampleQueue_RedriveIf() {
	var q *stele.Queue // from Node.OpenQueue
	n, err := q.RedriveIf(context.Background(), func(l stele.QueueDeadLetter) bool { return strings.Contains(l.Error, "timeout") })
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println(n, "jobs are queued again")
}

// Each run of a report reads what is new since the cursor of the previous run.
func ExampleTopicReader_Cursor() {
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
