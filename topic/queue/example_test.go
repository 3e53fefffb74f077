package queue_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/queue"
)

// A worker retries a task after a temporary failure.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	check(err)
	defer node.Close(ctx)
	_, err = node.EnsureTopic(ctx, "emails", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	check(err)
	producer, err := node.NewProducer(stele.ProducerConfig{})
	check(err)
	defer producer.Close(ctx)
	_, err = producer.Produce(ctx, "emails", stele.Record{Value: []byte("welcome")})
	check(err)

	q, err := node.EnsureQueue(ctx, "emails", "sender", stele.QueueConfig{})
	check(err)
	working, stop := context.WithCancel(ctx)
	defer stop()
	err = q.Run(working, func(_ context.Context, m stele.QueueMessage) error {
		fmt.Printf("attempt %d: %s\n", m.Attempt, m.Value)
		if m.Attempt == 1 {
			return queue.RetryAfter(10*time.Millisecond, errors.New("the mail server is busy"))
		}
		stop()     // a service would do this when it shuts down
		return nil // acknowledges the task
	})
	if !errors.Is(err, context.Canceled) {
		log.Fatal(err)
	}
	// Output:
	// attempt 1: welcome
	// attempt 2: welcome
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
