package typed_test

import (
	"context"
	"fmt"
	"math"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/typed"
)

func ExampleJSON() {
	type Order struct{ ID, Item string }
	orders := typed.JSON("orders", func(o Order) string { return o.ID })

	r, _ := orders.Record(Order{"17", "tea"}) // orders.Produce and orders.Add write such records
	fmt.Printf("%s: %s\n", r.Key, r.Value)

	handler := orders.Worker(func(_ context.Context, o Order) error { // for Queue.Run
		fmt.Println("ship", o.Item)
		return nil
	})
	_ = handler(context.Background(), stele.QueueMessage{Record: r})
	// Output:
	// 17: {"ID":"17","Item":"tea"}
	// ship tea
}

// Any encoding can be used.
func ExampleTopic() {
	counts := typed.Topic[int]{
		Name:      "counts",
		Marshal:   func(n int) ([]byte, error) { return []byte(strconv.FormatInt(int64(n), 16)), nil },
		Unmarshal: func(b []byte, n *int) error { _, err := fmt.Sscanf(string(b), "%x", n); return err },
	}
	r, _ := counts.Record(255)
	n, _ := counts.Decode(r)
	fmt.Println(string(r.Value), n)
	// Output: ff 255
}

func TestErrors(t *testing.T) {
	numbers := typed.JSON[float64]("numbers", nil)
	_, err := numbers.Produce(t.Context(), nil, 1, math.NaN()) // the producer is not used
	require.Equal(t, stele.OutcomeRefused, stele.OutcomeOf(err))
	require.ErrorContains(t, err, `topic "numbers"`)

	handler := numbers.Consumer(func(context.Context, float64) error { panic("called") })
	require.ErrorContains(t, handler(t.Context(), stele.ConsumerRecord{Record: stele.Record{Value: []byte("{")}}), "as float64")

	_, err = typed.Topic[int]{}.Record(1)
	require.ErrorAs(t, err, new(*stele.InvalidError))
}
