//go:build integration

package clustertest

import (
	"context"
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic"
)

// matches reports whether err is want or, if want is a nil pointer, has its type.
func matches(err, want error) bool {
	if v := reflect.ValueOf(want); v.Kind() == reflect.Pointer && v.IsNil() {
		return errors.As(err, reflect.New(v.Type()).Interface())
	}
	return errors.Is(err, want)
}

// Every way to write refuses the same records with the same error, and stores nothing.
func TestAdmission(t *testing.T) {
	run(t, 1, func(f *fixture) {
		node := f.Current()
		f.Create("small", stele.TopicConfig{MaxRecordBytes: 100})
		f.Create("compacted", stele.TopicConfig{Compact: true})
		f.Create("deleted", stele.TopicConfig{})
		f.Create("in-grace", stele.TopicConfig{})
		f.NoError(node.DeleteTopic(f.Ctx, "deleted"))
		f.NoError(node.DeleteTopic(f.Ctx, "in-grace", stele.WithGrace(time.Hour)))
		f.NoError(node.Attach(f.Ctx, "a", "b", stele.AttachConfig{Delay: time.Second}))
		p, err := node.NewProducer(stele.ProducerConfig{})
		f.NoError(err)
		tx := f.transactor(stele.TransactorConfig{}).Begin()
		system, err := node.Internals().Meta.SystemTopic(f.Ctx, "+test", 1)
		f.NoError(err)

		ways := map[string]func(name string, partition uint32, r stele.Record) error{
			"Produce": func(name string, _ uint32, r stele.Record) error { _, err := p.Produce(f.Ctx, name, r); return err },
			"ProduceTo": func(name string, partition uint32, r stele.Record) error {
				_, err := p.ProduceTo(f.Ctx, name, partition, r)
				return err
			},
			"ProduceIf": func(name string, partition uint32, r stele.Record) error {
				return p.ProduceIf(f.Ctx, stele.TopicPartition{Topic: name, Partition: partition}, 0, r)
			},
			"ProduceAsync": func(name string, _ uint32, r stele.Record) error {
				done := make(chan error, 1)
				p.ProduceAsync(f.Ctx, name, r, func(_ stele.Position, err error) { done <- err })
				return <-done
			},
			"Accept": func(name string, _ uint32, r stele.Record) error { _, err := node.Accept(f.Ctx, name, r); return err },
			"AcceptTo": func(name string, partition uint32, r stele.Record) error {
				_, err := node.AcceptTo(f.Ctx, name, partition, r)
				return err
			},
			"Tx.Produce": func(name string, _ uint32, r stele.Record) error { return tx.Produce(f.Ctx, name, r) },
			"Tx.ProduceTo": func(name string, partition uint32, r stele.Record) error {
				return tx.ProduceTo(f.Ctx, name, partition, r)
			},
		}
		plain := feature.Words("x")[0]
		for _, rule := range []struct {
			topic  string
			record stele.Record
			want   error
		}{
			{"small", feature.Padded("x", 1<<20), (*stele.TooLargeError)(nil)},
			{"in", feature.Padded("x", topic.MaxRecordSize), (*stele.TooLargeError)(nil)},
			{"compacted", plain, stele.ErrKeyRequired},
			{"in", feature.Words("invalid")[0], (*stele.ValidationError)(nil)},
			{"b", plain, metastore.ErrDelayedTopic},
			{"missing", plain, stele.ErrTopicNotFound},
			{"deleted", plain, stele.ErrTopicNotFound},
			{"in-grace", plain, (*metastore.TopicRetiredError)(nil)},
			{"no/name", plain, (*stele.InvalidError)(nil)},
			{system.Name, plain, (*stele.InvalidError)(nil)},
		} {
			for name, write := range ways {
				err := write(rule.topic, 0, rule.record)
				f.True(matches(err, rule.want), "%s to %s: %v", name, rule.topic, err)
				f.Equal(stele.OutcomeRefused, stele.OutcomeOf(err), "%s to %s", name, rule.topic)
			}
		}
		for _, name := range []string{"ProduceTo", "ProduceIf", "AcceptTo", "Tx.ProduceTo"} {
			f.ErrorAs(ways[name]("in", 1, plain), new(*stele.NoPartitionError), name)
		}

		f.finish(tx)
		f.NoError(node.FlushIngress(f.Ctx))
		for _, name := range []string{"small", "compacted", "in", "b"} {
			f.Empty(f.Text(name), name)
		}
	})
}

// A topic that stops taking writes still gets what was accepted for it, and dead letters.
func TestAcceptedRecordsAreNotRefusedLater(t *testing.T) {
	run(t, 1, func(f *fixture) {
		node := f.Current()
		f.Create("small", stele.TopicConfig{MaxRecordBytes: 100})
		f.OK(node.CreateQueue(f.Ctx, "in", "q", stele.QueueConfig{DeadLetter: "small"}))
		tx := f.transactor(stele.TransactorConfig{}).Begin()
		f.NoError(tx.Produce(f.Ctx, "small", feature.Words("committed")...))
		f.Create("parent", stele.TopicConfig{MaxRecordBytes: 100})
		f.NoError(node.Attach(f.Ctx, "parent", "small", stele.AttachConfig{Delay: time.Hour}))
		f.finish(tx)

		f.OK(node.Accept(f.Ctx, "in", feature.Padded("dead", 1000)))
		q, err := node.OpenQueue(f.Ctx, "in", "q")
		f.NoError(err)
		tasks, err := q.Receive(f.Ctx, 1)
		f.NoError(err)
		f.NoError(q.Reject(f.Ctx, tasks...))
		f.Until("the records have arrived", func() bool { return f.Text("small") == "committed dead" })
	})
}

func TestRefusalsChangeNothing(t *testing.T) {
	run(t, 1, func(f *fixture) {
		f.Create("kv", stele.TopicConfig{Compact: true})
		tx := f.begin(f.transactor(stele.TransactorConfig{}), "1")
		accept := func(ctx context.Context, topic string, partition uint32, records ...stele.Record) error {
			_, err := f.Current().AcceptTo(ctx, topic, partition, records...)
			return err
		}
		for limit, write := range map[int]func(context.Context, string, uint32, ...stele.Record) error{stele.MaxTxSize: tx.ProduceTo, 16 << 20: accept} {
			x := feature.Words("x")[0]
			f.ErrorIs(write(f.Ctx, "none", 0, x), stele.ErrTopicNotFound)
			f.ErrorIs(write(f.Ctx, "+coord", 0, x), stele.ErrRefused)
			f.ErrorIs(write(f.Ctx, "kv", 0, x), stele.ErrKeyRequired)
			var none context.Context
			f.ErrorIs(write(none, "a", 0, x), stele.ErrRefused)
			f.ErrorIs(write(f.Within(0), "a", 0, x), stele.ErrRetry)
			f.ErrorAs(write(f.Ctx, "a", 1, x), new(*stele.NoPartitionError))
			f.ErrorAs(write(f.Ctx, "a", 0, x, feature.Padded("x", limit)), new(*stele.TooLargeError))
			f.ErrorAs(write(f.Ctx, "a", 0, feature.Words("x invalid")...), new(*stele.ValidationError))
		}
		f.finish(tx)
		f.NoError(f.Current().FlushIngress(f.Ctx))
		f.requireOutput("1")
	})
}
