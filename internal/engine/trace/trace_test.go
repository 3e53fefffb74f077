package trace_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

func TestMain(m *testing.M) { testmain.Run(m) }

// A tracer names a span by the path from the root of its trace, and notes those that have ended.
type tracer struct {
	mu    sync.Mutex
	ended []string
}

type spanKey struct{}

func within(ctx context.Context, span string) context.Context {
	return context.WithValue(ctx, spanKey{}, span)
}

func spanOf(ctx context.Context) string {
	span, _ := ctx.Value(spanKey{}).(string)
	return span
}

func (t *tracer) configure(c *stele.Config) { c.Trace, c.Propagator = t.begin, t }

func (t *tracer) begin(ctx context.Context, op stele.Operation) (context.Context, func(error)) {
	if spanOf(ctx) == "" || !slices.Contains([]string{"produce", "process", "transaction"}, op.Name) {
		return ctx, nil
	}
	span := strings.TrimSpace(fmt.Sprintf("%s > %s %s %s", spanOf(ctx), op.Name, op.Topic, op.Consumer))
	return within(ctx, span), func(err error) {
		t.mu.Lock()
		defer t.mu.Unlock()
		if err != nil {
			span += ": " + err.Error()
		}
		t.ended = append(t.ended, span)
	}
}

func (t *tracer) Inject(ctx context.Context) []stele.Header {
	switch span := spanOf(ctx); span {
	case "":
		return nil
	case "panic":
		panic("Inject")
	default:
		return []stele.Header{{Key: "span", Value: []byte(span)}}
	}
}

func (t *tracer) Extract(ctx context.Context, headers []stele.Header) context.Context {
	for _, h := range headers {
		if h.Key == "span" {
			return within(ctx, string(h.Value))
		}
	}
	return ctx
}

func (t *tracer) await(f *feature.Fixture, spans ...string) {
	f.Helper()
	for _, span := range spans {
		f.Until(span, func() bool {
			t.mu.Lock()
			defer t.mu.Unlock()
			return slices.Contains(t.ended, span)
		})
	}
}

func newProducer(t testing.TB, f *feature.Fixture) *stele.Producer {
	p, err := f.Current().NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)
	return p
}

// background runs a loop of handlers until the returned function is called.
func background(f *feature.Fixture, loop func(context.Context) error) (stop func()) {
	ctx, cancel := context.WithCancel(f.Ctx)
	var running sync.WaitGroup
	running.Go(func() { _ = loop(ctx) })
	return func() { cancel(); running.Wait() }
}

func TestEveryWriterReachesEveryHandler(t *testing.T) {
	var spans tracer
	feature.Run(t, 1, func(f *feature.Fixture) {
		t, n, r := f.TB, f.Current(), stele.Record{Key: []byte("k"), Value: []byte("v")}
		f.Create("in", stele.TopicConfig{DeduplicationWindow: time.Minute})
		f.Create("out", stele.TopicConfig{})
		in := func(root string) context.Context { return within(f.Ctx, root) }

		p := newProducer(t, f)
		require.NoError(t, p.ProduceIf(in("if"), stele.TopicPartition{Topic: "in"}, 0, r))
		f.OK(p.Produce(in("any"), "in", r))
		f.OK(p.ProduceTo(in("to"), "in", 0, r))
		p.ProduceAsync(in("async"), "in", r, nil)
		p.ProduceToAsync(in("to async"), "in", 0, r, nil)
		for i := range 2 {
			_, duplicate, err := p.ProduceOnce(in("once"), "in", "id", r)
			require.NoError(t, err)
			require.Equal(t, i == 1, duplicate)
		}
		f.OK(n.Accept(in("accept"), "in", r))
		scheduler, err := schedule.Open(f.Ctx, n, "timers", schedule.Config{})
		require.NoError(t, err)
		require.NoError(t, scheduler.Add(in("schedule"), schedule.Item{Topic: "in", After: time.Second, Record: r}))
		transactor, err := n.NewTransactor(f.Ctx, stele.TransactorConfig{Name: "t"})
		require.NoError(t, err)
		tx := transactor.Begin()
		require.NoError(t, errors.Join(tx.Produce(in("tx"), "in", r), tx.Commit(in("tx")), transactor.Close(f.Ctx), p.Close(f.Ctx)))
		spans.await(f, "tx > transaction in")

		q, err := n.CreateQueue(f.Ctx, "out", "mail", stele.QueueConfig{})
		require.NoError(t, err)
		consumer, err := n.NewConsumer(f.Ctx, stele.ConsumerConfig{Group: "totals", Topics: []string{"in"}})
		require.NoError(t, err)
		defer consumer.Close(f.Ctx)
		defer background(f, func(ctx context.Context) error {
			return consumer.Run(ctx, func(context.Context, stele.ConsumerRecord) error { return nil })
		})()
		defer background(f, func(ctx context.Context) error {
			return n.Transform(ctx, stele.ConsumerConfig{Group: "copy", Topics: []string{"in"}}, func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
				return tx.Produce(ctx, "out", r.Record)
			})
		})()
		defer background(f, func(ctx context.Context) error {
			return q.Run(ctx, func(_ context.Context, m stele.QueueMessage) error {
				if m.Attempt == 1 {
					panic("first attempt")
				}
				return nil
			})
		})()
		for _, root := range []string{"if", "any", "to", "async", "to async", "once", "accept", "schedule", "tx"} {
			if !slices.Contains([]string{"accept", "schedule", "tx"}, root) {
				root += " > produce in"
			}
			job := root + " > process in copy > process out mail"
			spans.await(f, root+" > process in totals", job+": the handler panicked", job)
		}
		require.Nil(t, r.Headers)
	}, spans.configure)
}

func TestTracesFollowTheRecordsOfAStore(t *testing.T) {
	var spans tracer
	feature.Run(t, 1, func(f *feature.Fixture) {
		t, n, r := f.TB, f.Current(), stele.Record{Value: []byte("v")}
		store, err := kv.Open(f.Ctx, n, "s", kv.Config{})
		require.NoError(t, err)
		queues := map[string]*stele.Queue{}
		for _, name := range []string{"jobs", "out"} {
			f.Create(name, stele.TopicConfig{})
			queues[name], err = n.CreateQueue(f.Ctx, name, "q", stele.QueueConfig{})
			require.NoError(t, err)
		}

		// An op takes the trace of its commit, so one op can serve several.
		now, later := kv.Produce("jobs", r), kv.Schedule(schedule.Item{Topic: "jobs", After: time.Second, Record: r})
		for name, op := range map[string]kv.Op{"produce": now, "schedule": later} {
			f.OK(store.Commit(within(f.Ctx, "commit "+name), op))
			f.OK(store.Transact(within(f.Ctx, "transact "+name), func(_ context.Context, tx *kv.Tx) error {
				tx.Add(op)
				return nil
			}))
		}

		consumer, err := n.NewConsumer(f.Ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"jobs"}})
		require.NoError(t, err)
		defer consumer.Close(f.Ctx)
		defer background(f, func(ctx context.Context) error {
			return consumer.Run(ctx, store.Consumer(func(_ context.Context, tx *kv.Tx, r stele.ConsumerRecord) error {
				tx.Add(kv.Schedule(schedule.Item{Topic: "out", After: time.Second, Record: r.Record}))
				return nil
			}))
		})()
		defer background(f, func(ctx context.Context) error {
			return queues["jobs"].Run(ctx, store.Worker(func(_ context.Context, tx *kv.Tx, job stele.QueueMessage) error {
				tx.Add(kv.Produce("out", job.Record))
				return nil
			}))
		})()
		defer background(f, func(ctx context.Context) error {
			return queues["out"].Run(ctx, func(context.Context, stele.QueueMessage) error { return nil })
		})()

		for _, root := range []string{"commit produce", "commit schedule", "transact produce", "transact schedule"} {
			spans.await(f, root+" > process jobs q > process out q", root+" > process jobs g > process out q")
		}
	}, spans.configure)
}

func TestTracingNeverFailsAWrite(t *testing.T) {
	var spans tracer
	feature.Run(t, 1, func(f *feature.Fixture) {
		t, ctx := f.TB, within(f.Ctx, "root")
		f.Create("small", stele.TopicConfig{MaxRecordBytes: 100})
		p := newProducer(t, f)
		defer p.Close(f.Ctx)
		own := append(make([]stele.Header, 0, 4), stele.Header{Key: "span", Value: []byte("old")}, stele.Header{Key: "a"}, stele.Header{Key: "stele-offset"})
		f.OK(p.Produce(ctx, "small", stele.Record{Value: make([]byte, 100)}, stele.Record{Headers: own}))
		f.OK(p.Produce(within(f.Ctx, "panic"), "small", stele.Record{}))
		require.Equal(t, "old", string(own[0].Value), "the caller's headers are left alone")
		var keys []string
		for _, r := range f.ReadRaw("small") {
			keys = append(keys, "|")
			for _, h := range r.Headers {
				keys = append(keys, h.Key)
			}
		}
		require.Equal(t, "| | a span stele-offset |", strings.Join(keys, " "))

		store, err := kv.Open(ctx, f.Current(), "settings", kv.Config{})
		require.NoError(t, err)
		f.OK(store.Put(ctx, "k", nil))
		reader, err := f.Current().NewReader(f.Ctx, stele.TopicPartition{Topic: store.Topic()}, stele.FromStart())
		require.NoError(t, err)
		defer reader.Close()
		entries := 0
		for r := range reader.Records(f.Within(time.Second)) {
			entries++
			require.Empty(t, spanOf(spans.Extract(f.Ctx, r.Headers)), "a store's entries carry no trace")
		}
		require.Greater(t, entries, 1)
	}, func(c *stele.Config) { c.Propagator = &spans })
}
