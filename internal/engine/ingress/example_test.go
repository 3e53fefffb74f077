package ingress_test

import (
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
	_, err = node.CreateTopic(ctx, "clicks", stele.TopicConfig{Partitions: 1, Retention: stele.Retention{Age: 24 * time.Hour}})
	check(err)

	delivery, err := node.Accept(ctx, "clicks", stele.Record{Value: []byte("/home")}, stele.Record{Value: []byte("/cart")})
	check(err)                // the records are on this node's disk
	check(delivery.Wait(ctx)) // and now in the topic

	offsets, err := node.Offsets(ctx, "clicks")
	check(err)
	fmt.Println(int64(offsets[0].End), "records")
	// Output: 2 records
}
