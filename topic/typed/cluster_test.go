package typed_test

import (
	"context"
	"errors"
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/group"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/topic/typed"
)

// secret is in the values that cannot be decoded, and must be in no error.
const secret = "4111111111111111"

// A rig is a cluster with the topics "orders" and "failed", and a producer and a store on node 0.
type rig struct {
	*topictest.Cluster
	node     *stele.Node
	producer *stele.Producer
	store    *kv.Store
}

// run calls f in virtual time, with a context that ends if the test hangs.
func run(t *testing.T, nodes int, f func(*testing.T, context.Context, rig)) {
	virtual.Test(t, func(t *testing.T) {
		c := topictest.Start(t, nodes)
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
		defer cancel()
		node := c.Node(0)
		for _, name := range []string{"orders", "failed"} {
			_, err := node.EnsureTopic(ctx, name, stele.TopicConfig{Partitions: 1, DeduplicationWindow: time.Hour})
			require.NoError(t, err)
		}
		producer, err := node.NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		defer producer.Close(ctx)
		store, err := kv.Open(ctx, node, "totals", kv.Config{})
		require.NoError(t, err)
		f(t, ctx, rig{c, node, producer, store})
	})
}

func requireUndecodable(t *testing.T, err error, topic string) {
	t.Helper()
	var decode *typed.DecodeError
	require.ErrorAs(t, err, &decode)
	require.Equal(t, topic, decode.Topic)
	require.NotContains(t, err.Error(), secret)
}

// A member counts three orders and crashes before it commits. The next one gets them again.
func TestCounterUnderRedelivery(t *testing.T) {
	run(t, 3, func(t *testing.T, ctx context.Context, r rig) {
		for i, customer := range []string{"ann", "bob", "ann", "ann", "bob"} {
			require.NoError(t, place(ctx, r.producer, Order{fmt.Sprint(i), customer}))
		}
		cfg := stele.ConsumerConfig{Group: "count", Topics: []string{"orders"}, SessionTimeout: time.Second, MaxPollRecords: 1}
		consume := func(node *stele.Node, n int) *stele.Consumer {
			store, err := kv.Open(ctx, node, "totals", kv.Config{})
			require.NoError(t, err)
			consumer, err := node.NewConsumer(ctx, cfg)
			require.NoError(t, err)
			for offset := range n {
				records, err := consumer.Poll(ctx)
				require.NoError(t, err)
				require.EqualValues(t, offset, records[0].Offset)
				require.NoError(t, count(store)(ctx, records[0]))
			}
			return consumer
		}
		first := consume(r.Node(1), 3)
		r.Kill(1)
		_ = first.Close(ctx) // its node is gone
		second := consume(r.Node(2), 5)
		require.NoError(t, second.Close(ctx))

		got := map[string]Total{}
		for e, err := range typed.JSONStore[Total](r.store).All(ctx, "") {
			require.NoError(t, err)
			got[e.Key] = e.Value
		}
		require.Equal(t, map[string]Total{"total/ann": {Orders: 3}, "total/bob": {Orders: 2}}, got)
	})
}

func TestProduceOnce(t *testing.T) {
	run(t, 1, func(t *testing.T, ctx context.Context, r rig) {
		for _, step := range []struct {
			id        string
			offset    int
			duplicate bool
		}{{"a", 0, false}, {"b", 1, false}, {"a", 0, true}} {
			at, duplicate, err := orders.ProduceOnce(ctx, r.producer, step.id, Order{"1", "ann"})
			require.NoError(t, err)
			require.EqualValues(t, step.offset, at.Offset)
			require.Equal(t, step.duplicate, duplicate)
		}

		numbers := typed.JSON[float64]("orders", nil)
		at, _, err := numbers.ProduceOnce(ctx, r.producer, "c", math.NaN())
		require.Equal(t, stele.OutcomeRefused, stele.OutcomeOf(err))
		require.Equal(t, stele.NoOffset, at.Offset)
		_, duplicate, err := numbers.ProduceOnce(ctx, r.producer, "c", 1)
		require.NoError(t, err)
		require.False(t, duplicate, "the refused value used up its ID")
	})
}

// The job that cannot be decoded becomes a dead letter, and the other shows its offset and attempts.
func TestJobs(t *testing.T) {
	run(t, 1, func(t *testing.T, ctx context.Context, r rig) {
		q, err := r.node.EnsureQueue(ctx, "orders", "ship", stele.QueueConfig{DeadLetter: "failed", MaxAttempts: 2})
		require.NoError(t, err)
		_, err = r.producer.Produce(ctx, "orders", stele.Record{Value: []byte(`{"ID":` + secret + `}`)})
		require.NoError(t, err)
		require.NoError(t, place(ctx, r.producer, Order{"17", "ann"}))

		var notes []string
		working, stop := context.WithCancel(ctx)
		defer stop()
		done := make(chan error, 1)
		go func() {
			done <- ship(working, q, func(note string) error {
				notes = append(notes, note)
				if len(notes) == 1 {
					return errors.New("the carrier is busy")
				}
				return nil
			})
		}()
		require.Eventually(t, func() bool {
			s, err := q.Status(ctx)
			return err == nil && s.Acked == 1 && s.DeadLettered == 1
		}, time.Minute, 100*time.Millisecond)
		stop()
		<-done
		require.Equal(t, []string{"order 17 at offset 1, attempt 1", "order 17 at offset 1, attempt 2"}, notes)

		var reasons []string
		for letter, err := range q.DeadLetters(ctx, stele.FromStart()) {
			require.NoError(t, err)
			require.Equal(t, 2, letter.Attempts)
			reasons = append(reasons, letter.Error)
		}
		require.Equal(t, []string{`typed: decode a record of topic "orders" as typed_test.Order: the JSON at byte 22 does not fit type string`}, reasons)
	})
}

// A group shows a record's headers, and stops at one that cannot be decoded.
func TestGroupRecords(t *testing.T) {
	run(t, 1, func(t *testing.T, ctx context.Context, r rig) {
		good, err := orders.Record(Order{"17", "ann"})
		require.NoError(t, err)
		good.Headers = []stele.Header{{Key: "tenant", Value: []byte("7")}}
		bad := stele.Record{Value: []byte(secret)}
		_, err = r.producer.Produce(ctx, "orders", good, bad, good)
		require.NoError(t, err)
		consumer, err := r.node.NewConsumer(ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"orders"}})
		require.NoError(t, err)
		defer consumer.Close(ctx)

		var seen []string
		handle := orders.HandleRecord(func(_ context.Context, o Order, r stele.ConsumerRecord) error {
			seen = append(seen, fmt.Sprintf("%s %d %s", o.ID, r.Offset, r.Headers))
			return nil
		})
		for range 2 {
			err := consumer.Run(ctx, handle)
			requireUndecodable(t, err, "orders")
			var failed *group.RecordError
			require.ErrorAs(t, err, &failed)
			require.EqualValues(t, 1, failed.Offset)
		}
		require.Equal(t, []string{"17 0 [{tenant 7}]"}, seen)
	})
}

func TestCompareAndSet(t *testing.T) {
	run(t, 1, func(t *testing.T, ctx context.Context, r rig) {
		limits := typed.JSONStore[Limits](r.store)
		require.ErrorIs(t, double(ctx, r.store, "a"), kv.ErrNotFound)
		created, err := limits.Update(ctx, "a", Limits{5}, 0)
		require.NoError(t, err)
		_, err = limits.Update(ctx, "a", Limits{6}, 0)
		require.ErrorIs(t, err, kv.ErrExists)
		require.NoError(t, double(ctx, r.store, "a"))
		_, err = limits.Update(ctx, "a", Limits{7}, created)
		require.ErrorIs(t, err, kv.ErrConflict)

		var seen []int
		revision, err := limits.Modify(ctx, "a", func(e typed.Entry[Limits]) (kv.Op, error) {
			seen = append(seen, e.Value.Uploads)
			if len(seen) == 1 { // another writer is faster
				_, err := limits.Put(ctx, "a", Limits{100})
				require.NoError(t, err)
			}
			op, err := limits.Op(e.Key, Limits{e.Value.Uploads + 1})
			return op.WithTTL(time.Hour), err
		})
		require.NoError(t, err)
		require.Equal(t, []int{10, 100}, seen)
		e, err := limits.Get(ctx, "a")
		require.NoError(t, err)
		require.Equal(t, Limits{101}, e.Value)
		require.Equal(t, revision, e.Revision)
		require.WithinDuration(t, time.Now().Add(time.Hour), e.Expires, time.Minute)
	})
}

func TestUndecodableEntries(t *testing.T) {
	run(t, 1, func(t *testing.T, ctx context.Context, r rig) {
		numbers := typed.JSONStore[int8](r.store)
		const key = "a" + secret
		revision, err := r.store.Commit(ctx, kv.Put(key, []byte(secret)), kv.Put("empty", nil), kv.Put("good", []byte("7")))
		require.NoError(t, err)

		for _, key := range []string{key, "empty"} {
			e, err := numbers.Get(ctx, key)
			requireUndecodable(t, err, r.store.Topic())
			require.Equal(t, stele.OutcomeRefused, stele.OutcomeOf(err))
			require.Equal(t, typed.Entry[int8]{Key: key, Revision: revision}, e)
			_, err = numbers.Modify(ctx, key, func(typed.Entry[int8]) (kv.Op, error) { return numbers.Op(key, 1) })
			requireUndecodable(t, err, r.store.Topic())
		}

		var listed []string
		for e, err := range numbers.All(ctx, "") {
			listed = append(listed, fmt.Sprint(e.Key, " ", e.Value, " ", err != nil))
		}
		require.Equal(t, []string{key + " 0 true", "empty 0 true", "good 7 false"}, listed)
		for _, err := range numbers.All(ctx, "") {
			requireUndecodable(t, err, r.store.Topic())
			break
		}

		_, err = numbers.Update(ctx, key, 1, revision) // the failed calls have changed nothing
		require.NoError(t, err)
	})
}

func TestDecodeWatchedEntries(t *testing.T) {
	run(t, 1, func(t *testing.T, ctx context.Context, r rig) {
		numbers := typed.JSONStore[int](r.store)
		_, err := numbers.Put(ctx, "a", 7)
		require.NoError(t, err)
		require.NoError(t, r.store.Delete(ctx, "a"))
		var values []int
		for change, err := range r.store.Watch(ctx, "", 0) {
			require.NoError(t, err)
			e, err := numbers.Decode(change.Events[0].Entry)
			require.NoError(t, err)
			values = append(values, e.Value)
			if change.Events[0].Deleted {
				break
			}
		}
		require.Equal(t, []int{7, 0}, values)
	})
}

func TestStoreRefusals(t *testing.T) {
	run(t, 1, func(t *testing.T, ctx context.Context, r rig) {
		whole := typed.JSONStore[float64](r.store)
		_, err := whole.Put(ctx, "a", math.NaN())
		require.Equal(t, stele.OutcomeRefused, stele.OutcomeOf(err))
		_, err = whole.Update(ctx, "a", math.NaN(), 0)
		require.Equal(t, stele.OutcomeRefused, stele.OutcomeOf(err))
		_, err = whole.Get(ctx, "a")
		require.ErrorIs(t, err, kv.ErrNotFound)

		requireInvalid := func(field string, err error) {
			t.Helper()
			var invalid *stele.InvalidError
			require.ErrorAs(t, err, &invalid)
			require.Equal(t, field, invalid.Field)
		}
		listError := func(s typed.Store[float64], prefix string) error {
			for _, err := range s.All(ctx, prefix) {
				return err
			}
			return nil
		}
		_, err = whole.Modify(ctx, "a", nil)
		requireInvalid("f", err)
		_, err = whole.GetIn(ctx, nil, "a")
		requireInvalid("tx", err)
		requireInvalid("tx", whole.PutIn(nil, "a", 1))
		requireInvalid("handle", orders.StoreWorker(r.store, nil)(ctx, stele.QueueMessage{}))
		requireInvalid("store", orders.StoreConsumer(nil, nil)(ctx, stele.ConsumerRecord{}))
		requireInvalid("prefix", listError(whole, string(make([]byte, kv.MaxKeySize+1))))
		for field, s := range map[string]typed.Store[float64]{
			"Store.KV":        typed.JSONStore[float64](nil),
			"Store.Marshal":   {KV: r.store, Unmarshal: whole.Unmarshal},
			"Store.Unmarshal": {KV: r.store, Marshal: whole.Marshal},
		} {
			_, err := s.Get(ctx, "a")
			requireInvalid(field, err)
			_, err = s.Put(ctx, "a", 1)
			requireInvalid(field, err)
			_, err = s.Modify(ctx, "a", func(typed.Entry[float64]) (kv.Op, error) { return kv.Delete("a"), nil })
			requireInvalid(field, err)
			_, err = s.Decode(kv.Entry{})
			requireInvalid(field, err)
			requireInvalid(field, listError(s, ""))
			_, err = s.List(ctx, "", kv.ListConfig{})
			requireInvalid(field, err)
		}
	})
}
