package kv_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"strconv"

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

// Keep a copy of a prefix.
func ExampleStore_Follow() {
	ctx, store, done := exampleStore("flags/dark", "on", "flags/beta", "off")
	defer done()
	flags := map[string]string{}
	for change, err := range store.Follow(ctx, "flags/") {
		check(err)
		for _, e := range change.Events {
			if e.Deleted {
				delete(flags, e.Key)
			} else {
				flags[e.Key] = string(e.Value)
			}
		}
		if change.CaughtUp {
			fmt.Println(flags)
			break // a service would go on
		}
	}
	// Output: map[flags/beta:off flags/dark:on]
}

func ExampleStore_All() {
	ctx, store, done := exampleStore("users/2", "Bo", "users/1", "Al", "version", "7")
	defer done()
	for e, err := range store.All(ctx, "users/") {
		check(err)
		fmt.Printf("%s is %s\n", e.Key, e.Value)
	}
	// Output:
	// users/1 is Al
	// users/2 is Bo
}

func ExampleStore_DeletePrefix() {
	ctx, store, done := exampleStore("cache/a", "1", "cache/b", "2", "version", "7")
	defer done()
	n, err := store.DeletePrefix(ctx, "cache/")
	check(err)
	fmt.Println(n, "keys deleted")
	// Output: 2 keys deleted
}

// Read keys that are changed together.
func ExampleStore_GetMany() {
	ctx, store, done := exampleStore("db/host", "db1", "db/port", "5432")
	defer done()
	e, _, err := store.GetMany(ctx, "db/host", "db/port", "db/proxy")
	check(err)
	fmt.Printf("%s:%s, proxy: %t\n", e[0].Value, e[1].Value, e[2].Revision != 0)
	// Output: db1:5432, proxy: false
}

// Increment a counter, from any number of nodes.
func ExampleStore_Modify() {
	ctx, store, done := exampleStore("visits", "41")
	defer done()
	var n int
	_, err := store.Modify(ctx, "visits", func(e kv.Entry) (kv.Op, error) {
		n, _ = strconv.Atoi(string(e.Value)) // 0 if the key is absent
		n++
		return kv.Put(e.Key, []byte(strconv.Itoa(n))), nil
	})
	check(err)
	fmt.Println(n)
	// Output: 42
}

// Move a key and publish that, both or neither.
func ExampleStore_Transact() {
	ctx, store, done := exampleStore("open/7", "tea")
	defer done()
	_, err := store.Transact(ctx, func(ctx context.Context, tx *kv.Tx) error {
		order, err := tx.Get(ctx, "open/7")
		if err != nil {
			return err
		}
		tx.Add(
			kv.Delete("open/7"),
			kv.Put("shipped/7", order.Value),
			kv.Produce("events", stele.Record{Key: []byte("7"), Value: []byte("shipped")}),
		)
		return nil
	})
	check(err)

	order, err := store.Get(ctx, "shipped/7")
	check(err)
	fmt.Printf("shipped %s\n", order.Value)
	// Output: shipped tea
}

// Get the latest orders.
func ExampleStore_List() {
	ctx, store, done := exampleStore("order/001", "tea", "order/002", "jam", "order/003", "rye")
	defer done()
	page, err := store.List(ctx, "order/", kv.ListConfig{Reverse: true, Limit: 2})
	check(err)
	for _, e := range page.Entries {
		fmt.Printf("%s is %s\n", e.Key, e.Value)
	}
	// Output:
	// order/003 is rye
	// order/002 is jam
}

// exampleStore returns a store with pairs of keys and values, on a new node that has the topic "events".
func exampleStore(pairs ...string) (_ context.Context, _ *kv.Store, done func()) {
	ctx := context.Background()
	dir, err := os.MkdirTemp("", "stele")
	check(err)
	node, err := stele.Open(ctx, stele.Config{Dir: dir})
	check(err)
	_, err = node.EnsureTopic(ctx, "events", stele.TopicConfig{})
	check(err)
	store, err := kv.Open(ctx, node, "config", kv.Config{})
	check(err)
	for ; len(pairs) > 0; pairs = pairs[2:] {
		_, err := store.Put(ctx, pairs[0], []byte(pairs[1]))
		check(err)
	}
	return ctx, store, func() { check(errors.Join(node.Close(ctx), os.RemoveAll(dir))) }
}

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
