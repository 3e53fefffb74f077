package typed_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/typed"
)

type Send struct{ Tenant, Priority, To string }

var sends = typed.JSON("orders", func(s Send) string { return s.To }).
	WithHeader("tenant", func(s Send) string { return s.Tenant }).
	WithHeader("priority", func(s Send) string { return s.Priority })

// headersOf lists the headers of a record that a program has set.
func headersOf(r stele.Record) string {
	var all []string
	for _, h := range r.Headers {
		if !strings.HasPrefix(h.Key, "stele-") {
			all = append(all, fmt.Sprintf("%s=%s", h.Key, h.Value))
		}
	}
	return strings.Join(all, " ")
}

func TestWithHeaderAddsToACopy(t *testing.T) {
	of := func(topic typed.Topic[Send], s Send) string {
		r, err := topic.Record(s)
		require.NoError(t, err)
		return headersOf(r)
	}
	urgent := sends.WithHeader("priority", func(Send) string { return "1" })

	require.Equal(t, "tenant=acme priority=1", of(urgent, Send{Tenant: "acme", Priority: "5"}))
	require.Equal(t, "tenant=acme priority=5", of(sends, Send{Tenant: "acme", Priority: "5"}))
	require.Equal(t, "priority=5", of(sends, Send{Priority: "5"}))
	require.Empty(t, of(sends.WithHeader("none", nil), Send{}))
}

func TestEveryWriteHasTheHeaders(t *testing.T) {
	run(t, 1, func(t *testing.T, ctx context.Context, r rig) {
		// No write may keep the slice or its buffer.
		reused := []stele.Header{{Key: "tenant", Value: make([]byte, 1)}}
		names := typed.JSON[string]("orders", nil)
		names.Headers = func(name string) []stele.Header {
			copy(reused[0].Value, name)
			return reused
		}

		_, err := names.Produce(ctx, r.producer, "a", "b")
		require.NoError(t, err)
		_, _, err = names.ProduceOnce(ctx, r.producer, "id", "c")
		require.NoError(t, err)

		transactor, err := r.node.NewTransactor(ctx, stele.TransactorConfig{})
		require.NoError(t, err)
		defer transactor.Close(ctx)
		tx := transactor.Begin()
		require.NoError(t, errors.Join(names.Add(ctx, tx, "d"), names.Add(ctx, tx, "e"), tx.Commit(ctx)))

		own := []stele.Header{{Key: "tenant", Value: []byte("old")}, {Key: "trace", Value: []byte("7")}}
		_, err = r.store.Transact(ctx, func(_ context.Context, tx *kv.Tx) error {
			return errors.Join(
				names.ScheduleIn(tx, schedule.Item{After: time.Second, ID: "1"}, "f"),
				names.ScheduleIn(tx, schedule.Item{After: time.Second, ID: "2", Record: stele.Record{Headers: own}}, "g"),
				names.ProduceIn(tx, "h"),
				names.ProduceIn(tx, "i"),
			)
		})
		require.NoError(t, err)
		require.Equal(t, "tenant=old trace=7", headersOf(stele.Record{Headers: own}))
		time.Sleep(2 * time.Second)

		reader, err := r.node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"orders"}, StopAtEnd: true})
		require.NoError(t, err)
		defer reader.Close()
		var got []string
		for record, err := range reader.Records(ctx) {
			require.NoError(t, err)
			got = append(got, headersOf(record.Record))
		}
		require.ElementsMatch(t, []string{
			"tenant=a", "tenant=b", "tenant=c", "tenant=d", "tenant=e", "tenant=f", "trace=7 tenant=g", "tenant=h", "tenant=i",
		}, got)
	})
}
