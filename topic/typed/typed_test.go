package typed_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"strconv"
	"testing"
	"time"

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

func TestErrorsDoNotQuoteValues(t *testing.T) {
	type payment struct {
		Cents int8
		At    time.Time
	}
	payments := typed.JSON[payment]("payments", nil)
	for _, c := range []struct{ value, quoted, want string }{
		{`{"Cents":` + secret + `}`, secret, "at byte 25 does not fit type int8"},
		{`{"At":"` + secret + `"}`, secret, "*time.ParseError"},
		{`{#`, "#", "invalid JSON at byte 2"},
	} {
		_, err := payments.Decode(stele.Record{Value: []byte(c.value)})
		require.ErrorContains(t, err, c.want)
		require.NotContains(t, err.Error(), c.quoted)
		require.Equal(t, stele.OutcomeRefused, stele.OutcomeOf(err))
		var decode *typed.DecodeError
		require.ErrorAs(t, err, &decode)
		require.ErrorContains(t, decode.Err, c.quoted)
		require.ErrorIs(t, err, decode.Err)
	}

	cause := errors.New("bad card " + secret)
	cards := typed.Topic[string]{Name: "cards", Marshal: func(string) ([]byte, error) { return nil, cause }}
	_, err := cards.Record(secret)
	require.ErrorIs(t, err, cause)
	require.NotContains(t, err.Error(), secret)

	_, err = typed.JSON[chan int]("channels", nil).Record(nil)
	require.ErrorContains(t, err, "unsupported type: chan int")
}
