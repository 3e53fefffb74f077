//go:build integration

package mirror

import (
	"bytes"
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/schedule"
)

// These tests are about programs that write copies of records, with the headers that Stele has given the originals.

func keysOf(r stele.Record) (keys []string) {
	for _, h := range r.Headers {
		keys = append(keys, h.Key)
	}
	return keys
}

// transform writes each record of a topic to readings with a "!" after its value, unless skip selects it.
func (s *site) transform(from string, skip func(stele.Record) bool) (stop func() error) {
	return s.start(func(ctx context.Context, node *stele.Node, _ Config) error {
		cfg := stele.ConsumerConfig{Group: "relay", Topics: []string{from}}
		return node.Transform(ctx, cfg, func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
			if skip(r.Record) {
				return nil
			}
			r.Value = append(bytes.Clone(r.Value), '!')
			return tx.Produce(ctx, readings, r.Record)
		})
	}, Config{})
}

// A forwarder is a propagator that passes on the headers of the record that is being handled.
type forwarder []stele.Header

type forwarding struct{}

func (f forwarder) Inject(ctx context.Context) []stele.Header {
	if ctx.Value(forwarding{}) == nil {
		return nil
	}
	return f
}

func (forwarder) Extract(ctx context.Context, _ []stele.Header) context.Context { return ctx }

func TestNoWayToWriteStoresAHeaderThatSkipsTheRecord(t *testing.T) {
	headers := []stele.Header{{Key: headerVia}, {Key: "a"}, {Key: "stele-redrive"}, {Key: headerVia}, {Key: headerSource}}
	run(t, func(w *world) {
		s := w.cluster("centre", 1, func(c *stele.Config) { c.Propagator = forwarder(slices.Clone(headers)) })
		ctx := s.Ctx
		node := s.Current()
		p, err := node.NewProducer(stele.ProducerConfig{})
		require.NoError(w, err)
		defer p.Close(ctx)
		scheduler, err := schedule.Open(ctx, node, "later", schedule.Config{})
		require.NoError(w, err)

		// The record with the headers is not the first of its call.
		records := []stele.Record{{Key: []byte("plain")}, {Key: []byte("copy"), Headers: slices.Clone(headers)}}
		copied := records[1]
		stored := func(_ stele.Position, err error) { assert.NoError(w, err) }

		ways := map[string]func(topic string){
			"Produce":        func(topic string) { s.OK(p.Produce(ctx, topic, records...)) },
			"ProduceTo":      func(topic string) { s.OK(p.ProduceTo(ctx, topic, 0, records...)) },
			"ProduceAsync":   func(topic string) { p.ProduceAsync(ctx, topic, copied, stored) },
			"ProduceToAsync": func(topic string) { p.ProduceToAsync(ctx, topic, 0, copied, stored) },
			"Accept":         func(topic string) { s.OK(node.Accept(ctx, topic, records...)) },
			"AcceptTo":       func(topic string) { s.OK(node.AcceptTo(ctx, topic, 0, records...)) },
			"ProduceIf": func(topic string) {
				require.NoError(w, p.ProduceIf(ctx, stele.TopicPartition{Topic: topic}, 0, records...))
			},
			"ProduceOnce": func(topic string) {
				at, _, err := p.ProduceOnce(ctx, topic, "id", copied)
				stored(at, err)
			},
			"Transactor": func(topic string) {
				transactor, err := node.NewTransactor(ctx, stele.TransactorConfig{})
				require.NoError(w, err)
				defer transactor.Close(ctx)

				tx := transactor.Begin()
				require.NoError(w, tx.Produce(ctx, topic, records...))
				require.NoError(w, tx.Commit(ctx))
			},
			"Scheduler": func(topic string) {
				require.NoError(w, scheduler.Add(ctx, schedule.Item{ID: topic, Topic: topic, Record: copied}))
			},
			"Repeat": func(topic string) {
				require.NoError(w, scheduler.Add(ctx, schedule.Item{ID: topic, Topic: topic, Record: copied, Repeat: "@every 2s"}))
			},
			"Propagator": func(topic string) {
				p.ProduceAsync(context.WithValue(ctx, forwarding{}, true), topic, stele.Record{Key: copied.Key}, stored)
			},
		}
		for topic, write := range ways {
			s.Create(topic, stele.TopicConfig{Partitions: 1, DeduplicationWindow: time.Minute})
			write(topic)
			require.Equal(w, headers, records[1].Headers, "%s has changed its argument", topic)
		}

		for topic := range ways {
			var got stele.Record
			s.Until(topic+" has the record", func() bool {
				if all := s.ReadRaw(topic); len(all) > 0 {
					got = all[len(all)-1]
				}
				return string(got.Key) == "copy"
			})

			want := []string{"a", headerSource}
			if topic == "ProduceOnce" {
				want = append(want, "stele-message-id")
			}
			assert.Equal(w, want, keysOf(got), topic)
		}
	})
}

func TestACopyOfARedrivenRecordIsDelivered(t *testing.T) {
	run(t, func(w *world) {
		device := w.device(one)
		q := device.QueueWithLetters(readings)
		device.put("a")
		device.Redrive(q, 1)

		device.Create("copy", one)
		device.Write("copy", 0, device.ReadRaw(readings)[1])
		require.Equal(w, "a", device.Text("copy"))
		require.Equal(w, "a", device.Text(readings), "the redriven record itself is still skipped")
	})
}

func TestAChangedCopyOfAPulledRecordIsPushedBack(t *testing.T) {
	fromCentre := func(r stele.Record) bool { return header(stele.TopicRecord{Record: r}, headerSource) == "centre" }
	cases := map[string]struct {
		skip func(stele.Record) bool
		want string
	}{
		// Nothing but the program ends this circle.
		"it goes round":         {func(r stele.Record) bool { return bytes.Count(r.Value, []byte("!")) == 3 }, "a a! a!! a!!! b! b!! b!!!"},
		"the program checks it": {fromCentre, "a b!"},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			run(t, func(w *world) {
				centre := w.centre(1, one)
				device := w.device(one)
				device.Create("inbox", one)
				device.start(centre.dial().Pull, Config{To: "inbox"})
				device.transform("inbox", c.skip)
				device.pushTo(centre)

				centre.put("a")
				time.Sleep(10 * time.Second)
				device.Write("inbox", 0, stele.Record{Value: []byte("b")})
				centre.expect(c.want)
			})
		})
	}
}

func TestTheCopiesThatSteleMakesStillSayWhereTheyCameFrom(t *testing.T) {
	run(t, func(w *world) {
		centre := w.centre(1, one)
		device := w.device(one)
		q := device.QueueWithLetters(readings)
		device.start(centre.dial().Pull, Config{})
		centre.put("a")
		device.expect("a")
		device.Redrive(q, 1)

		device.Create("failed", one)
		stop := device.start(func(ctx context.Context, node *stele.Node, _ Config) error {
			c, err := node.NewConsumer(ctx, stele.ConsumerConfig{
				Group:       "g",
				Topics:      []string{readings},
				DeadLetter:  "failed",
				MaxAttempts: 1,
			})
			if err != nil {
				return err
			}
			defer c.Close(device.Ctx)
			return c.Run(ctx, func(context.Context, stele.ConsumerRecord) error { return assert.AnError })
		}, Config{})
		device.Until("the group has given up", func() bool { return device.Text("failed") == "a" })
		_ = stop()

		restored := w.restoredDevice(device.backUp())
		for _, topic := range []string{readings, "dead", "failed"} {
			require.Equal(w, "a", restored.Text(topic))
			for _, r := range restored.ReadRaw(topic) {
				require.Contains(w, keysOf(r), headerVia, topic)
			}
		}
		require.Equal(w, "a a", restored.RawText(readings))
	})
}
