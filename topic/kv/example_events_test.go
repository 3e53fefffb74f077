package kv_test

import (
	"context"
	"errors"
	"fmt"
	"net/url"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
)

// streamPrefix escapes the name, so that no stream's prefix begins another's.
func streamPrefix(stream string) string { return "events/" + url.PathEscape(stream) + "/" }

// appendEvents stores and publishes all events or none. seen is the number that the caller has read from the stream.
// If there are more by now, the error is kv.ErrConflict. After an unknown outcome, read the stream to see who won.
func appendEvents(ctx context.Context, store *kv.Store, stream string, seen int, events ...string) error {
	var ops []kv.Op
	for i, event := range events {
		key := fmt.Sprintf("%s%019d", streamPrefix(stream), seen+i) // keys sort as text
		ops = append(ops,
			kv.Put(key, []byte(event)).If(0),
			kv.Produce("events", stele.Record{Key: []byte(stream), Value: []byte(event)}),
		)
	}
	_, err := store.Commit(ctx, ops...)
	return err
}

// readEvents returns a stream's events in order.
func readEvents(ctx context.Context, store *kv.Store, stream string) (events []string, _ error) {
	for entry, err := range store.All(ctx, streamPrefix(stream)) {
		if err != nil {
			return nil, err
		}
		events = append(events, string(entry.Value))
	}
	return events, nil
}

// An event store has a key for each event, so only writers of the same stream conflict. It keeps all events,
// because they are the state. A projection consumes the topic "events", with Store.Consumer.
func Example_eventStore() {
	ctx, store, done := exampleStore()
	defer done()

	check(appendEvents(ctx, store, "cart", 0, "opened", "tea added"))
	events, err := readEvents(ctx, store, "cart")
	check(err)

	check(appendEvents(ctx, store, "cart/2", 0, "opened"))
	check(appendEvents(ctx, store, "cart", len(events), "paid"))
	err = appendEvents(ctx, store, "cart", len(events), "emptied", "closed") // has not seen the payment
	fmt.Println("conflict:", errors.Is(err, kv.ErrConflict))

	events, err = readEvents(ctx, store, "cart")
	check(err)
	fmt.Printf("%q\n", events)
	// Output:
	// conflict: true
	// ["opened" "tea added" "paid"]
}
