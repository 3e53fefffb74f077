package typed_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/topic/typed"
)

// written returns the keys and values that are in a topic now.
func (r rig) written(t *testing.T, ctx context.Context, topic string) (all []string) {
	t.Helper()
	reader, err := r.node.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{topic}, StopAtEnd: true})
	require.NoError(t, err)
	defer reader.Close()

	for record, err := range reader.Records(ctx) {
		require.NoError(t, err)
		all = append(all, fmt.Sprintf("%s=%s", record.Key, record.Value))
	}
	return all
}

func TestSeveralTypesInOneCommit(t *testing.T) {
	run(t, 1, func(t *testing.T, ctx context.Context, r rig) {
		byID := typed.JSONStore[Order](r.store)
		totals := typed.JSONStore[Total](r.store)
		reminders := typed.JSON("failed", func(n int) string { return fmt.Sprint("key-", n) })

		// The ops must not keep the buffer.
		var buffer []byte
		reminders.Marshal = func(n int) ([]byte, error) {
			buffer = fmt.Append(buffer[:0], n)
			return buffer, nil
		}

		_, err := r.store.Transact(ctx, func(ctx context.Context, tx *kv.Tx) error {
			_, err := totals.GetIn(ctx, tx, "total")
			require.ErrorIs(t, err, kv.ErrNotFound)
			return errors.Join(
				byID.PutIn(tx, "order", Order{"7", "ann"}),
				totals.PutIn(tx, "total", Total{1}),
				orders.ProduceIn(tx, Order{"7", "ann"}),
				reminders.ScheduleIn(tx, schedule.Item{ID: "a", After: 2 * time.Second}, 1),
				reminders.ScheduleIn(tx, schedule.Item{ID: "b", After: 2 * time.Second}, 2),
				reminders.ProduceIn(tx, 3),
				reminders.ProduceIn(tx, 4),
			)
		})
		require.NoError(t, err)
		require.Equal(t, []string{`ann={"ID":"7","Customer":"ann"}`}, r.written(t, ctx, "orders"))
		require.Equal(t, []string{"key-3=3", "key-4=4"}, r.written(t, ctx, "failed"))

		_, err = r.store.Transact(ctx, func(ctx context.Context, tx *kv.Tx) error {
			order, err := byID.GetIn(ctx, tx, "order")
			require.NoError(t, err)
			require.Equal(t, Order{"7", "ann"}, order.Value)
			_, err = typed.JSONStore[int](r.store).GetIn(ctx, tx, "total")
			requireUndecodable(t, err, r.store.Topic())

			tx.Add(kv.Unschedule("b"))
			return nil
		})
		require.NoError(t, err)
		time.Sleep(3 * time.Second)
		require.Equal(t, []string{"key-3=3", "key-4=4", "key-1=1"}, r.written(t, ctx, "failed"))
	})
}

func TestAFailedEncodingCommitsNothing(t *testing.T) {
	run(t, 1, func(t *testing.T, ctx context.Context, r rig) {
		keys := typed.JSONStore[float64](r.store)
		numbers := typed.JSON[float64]("orders", nil)
		nan := math.NaN()

		for name, add := range map[string]func(*kv.Tx) error{
			"PutIn":      func(tx *kv.Tx) error { return keys.PutIn(tx, "b", nan) },
			"ProduceIn":  func(tx *kv.Tx) error { return numbers.ProduceIn(tx, nan) },
			"ScheduleIn": func(tx *kv.Tx) error { return numbers.ScheduleIn(tx, schedule.Item{}, nan) },
		} {
			_, err := r.store.Transact(ctx, func(_ context.Context, tx *kv.Tx) error {
				require.NoError(t, errors.Join(keys.PutIn(tx, "a", 1), numbers.ProduceIn(tx, 1)))
				require.ErrorAs(t, add(tx), new(*json.UnsupportedValueError), name)
				return nil // ignores the error
			})
			require.ErrorAs(t, err, new(*json.UnsupportedValueError), name)
			require.Equal(t, stele.OutcomeRefused, stele.OutcomeOf(err), name)
		}

		op, _ := keys.Op("b", nan)
		_, err := r.store.Commit(ctx, kv.Put("a", nil), op.If(0).WithTTL(time.Hour))
		require.ErrorAs(t, err, new(*json.UnsupportedValueError))

		_, err = keys.Get(ctx, "a")
		require.ErrorIs(t, err, kv.ErrNotFound)
		require.Empty(t, r.written(t, ctx, "orders"))
	})
}

func TestATransactionBelongsToOneStore(t *testing.T) {
	run(t, 1, func(t *testing.T, ctx context.Context, r rig) {
		put := func(name string) error {
			store, err := kv.Open(ctx, r.node, name, kv.Config{})
			require.NoError(t, err)
			numbers := typed.JSONStore[int](store)

			_, err = r.store.Transact(ctx, func(ctx context.Context, tx *kv.Tx) error {
				tx.Add(kv.Put("a", []byte("1")))
				_, readErr := numbers.GetIn(ctx, tx, "a")
				require.Equal(t, readErr, numbers.PutIn(tx, "b", 1))
				return nil
			})
			return err
		}
		require.ErrorAs(t, put("another"), new(*stele.InvalidError))
		require.NoError(t, put("totals"), "another handle of the same store")
	})
}

func TestStoreWorker(t *testing.T) {
	run(t, 1, func(t *testing.T, ctx context.Context, r rig) {
		q, err := r.node.EnsureQueue(ctx, "orders", "sum", stele.QueueConfig{})
		require.NoError(t, err)
		_, err = r.producer.Produce(ctx, "orders", stele.Record{Value: []byte("[5]")}, stele.Record{Value: []byte(secret)})
		require.NoError(t, err)
		jobs, err := q.Receive(ctx, 2)
		require.NoError(t, err)
		require.Len(t, jobs, 2)

		sums := typed.JSONStore[int](r.store)
		runs := 0
		handle := typed.JSON[[]int]("orders", nil).StoreWorker(r.store, func(ctx context.Context, tx *kv.Tx, v []int) error {
			sum, _ := sums.GetIn(ctx, tx, "sum")
			if runs++; runs == 1 {
				_, err := sums.Put(kv.Outside(ctx), "sum", 100) // a conflict
				require.NoError(t, err)
			}

			v[0] += sum.Value + 1 // the next run must not see this
			return sums.PutIn(tx, "sum", v[0])
		})
		require.NoError(t, handle(ctx, jobs[0]))
		require.NoError(t, handle(ctx, jobs[0]))
		requireUndecodable(t, handle(ctx, jobs[1]), "orders")

		sum, err := sums.Get(ctx, "sum")
		require.NoError(t, err)
		require.Equal(t, 106, sum.Value)
		require.Equal(t, 2, runs)
	})
}

func TestList(t *testing.T) {
	run(t, 1, func(t *testing.T, ctx context.Context, r rig) {
		revision, err := r.store.Commit(ctx,
			kv.Put("n/1", []byte("1")), kv.Put("n/2", []byte(`"`+secret+`"`)), kv.Put("n/3", []byte("3")), kv.Put("n/4", []byte("4")))
		require.NoError(t, err)
		entry := func(key string, v int) typed.Entry[int] {
			return typed.Entry[int]{Key: key, Value: v, Revision: revision}
		}
		numbers := typed.JSONStore[int](r.store)

		page, err := numbers.List(ctx, "n/", kv.ListConfig{Reverse: true, Limit: 2})
		require.NoError(t, err)
		require.Equal(t, typed.Page[int]{Entries: []typed.Entry[int]{entry("n/4", 4), entry("n/3", 3)}, Next: "n/3", Revision: revision}, page)

		page, err = numbers.List(ctx, "n/", kv.ListConfig{Reverse: true, After: page.Next})
		requireUndecodable(t, err, r.store.Topic())
		require.Equal(t, []typed.Entry[int]{entry("n/2", 0), entry("n/1", 1)}, page.Entries)
	})
}
