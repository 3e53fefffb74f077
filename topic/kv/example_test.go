package kv_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

// Change a key only if it is unchanged since it was read, and watch its history.
func Example() {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	defer os.RemoveAll(dir)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	check(err)
	defer node.Close(ctx)

	store, err := kv.Open(ctx, node, "config", kv.Config{})
	check(err)
	first, err := store.Put(ctx, "limit", []byte("10"))
	check(err)
	entry, err := store.Get(ctx, "limit")
	check(err)
	_, err = store.Update(ctx, "limit", []byte("20"), entry.Revision)
	check(err)
	_, err = store.Update(ctx, "limit", []byte("30"), entry.Revision) // the revision is outdated
	fmt.Println("conflict:", errors.Is(err, kv.ErrConflict))

	for change, err := range store.WatchKey(ctx, "limit", first) {
		check(err)
		fmt.Printf("changed to %s\n", change.Events[0].Value)
		break
	}
	// Output:
	// conflict: true
	// changed to 20
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
