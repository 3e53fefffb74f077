package txn_test

import (
	"bytes"
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/stelelog/stele"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: dir, JournalBytes: 1 << 20, DiskReserve: 1 << 20})
	check(err)
	defer node.Close(ctx)
	for _, name := range []string{"orders", "audit", "labels"} {
		_, err = node.CreateTopic(ctx, name, stele.TopicConfig{Retention: stele.Retention{Age: 24 * time.Hour}})
		check(err)
	}

	// Write to two topics atomically.
	transactor, err := node.NewTransactor(ctx, stele.TransactorConfig{})
	check(err)
	defer transactor.Close(ctx)
	tx := transactor.Begin()
	defer tx.Abort()
	check(tx.Produce(ctx, "orders", stele.Record{Value: []byte("tea")}))
	check(tx.Produce(ctx, "audit", stele.Record{Value: []byte("order placed")}))
	check(tx.Commit(ctx))

	// Turn each order into exactly one label, until the node closes.
	label := func(ctx context.Context, tx *stele.Tx, order stele.ConsumerRecord) error {
		return tx.Produce(ctx, "labels", stele.Record{Value: bytes.ToUpper(order.Value)})
	}
	go func() {
		log.Print(node.Transform(ctx, stele.ConsumerConfig{Group: "labeler", Topics: []string{"orders"}}, label))
	}()

	reader, err := node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"labels"}})
	check(err)
	defer reader.Close()
	for record, err := range reader.Records(ctx) {
		check(err)
		fmt.Printf("%s\n", record.Value)
		break
	}
	// Output: TEA
}
