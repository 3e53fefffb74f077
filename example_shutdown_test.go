package stele_test

import (
	"context"
	"errors"
	"fmt"
	"os"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele"
)

// A program stops without dropping a record, although a signal has canceled its context.
func ExampleNode_Shutdown() {
	ctx, signal := context.WithCancel(context.Background()) // stands in for signal.NotifyContext
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	check(err)
	_, err = node.EnsureTopic(ctx, "clicks", stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
	check(err)
	producer, err := node.NewProducer(stele.ProducerConfig{})
	check(err)

	var written atomic.Int32
	for range 1000 {
		producer.ProduceAsync(context.WithoutCancel(ctx), "clicks", stele.Record{Value: []byte("home")}, func(_ stele.Position, err error) {
			check(err)
			written.Add(1)
		})
	}

	signal()
	check(shutDown(ctx, producer, node))
	fmt.Println(written.Load(), "written")
	// Output: 1000 written
}

// shutDown limits the flush, which would otherwise wait for as long as a partition has no quorum.
func shutDown(ctx context.Context, producer *stele.Producer, node *stele.Node) error {
	flush, cancel := context.WithTimeout(context.WithoutCancel(ctx), 15*time.Second)
	defer cancel()
	return errors.Join(producer.Close(flush), node.Shutdown(ctx))
}
