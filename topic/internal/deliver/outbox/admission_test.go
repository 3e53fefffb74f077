package outbox_test

import (
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/stelelog/stele"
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
		node := f.node()
		f.create("small", stele.TopicConfig{MaxRecordBytes: 100})
		f.create("compacted", stele.TopicConfig{Compact: true})
		f.create("deleted", stele.TopicConfig{})
		f.create("in-grace", stele.TopicConfig{})
		f.NoError(node.DeleteTopic(f.ctx, "deleted"))
		f.NoError(node.DeleteTopic(f.ctx, "in-grace", stele.WithGrace(time.Hour)))
		f.NoError(node.Attach(f.ctx, "a", "b", stele.AttachConfig{Delay: time.Second}))
		p, err := node.NewProducer(stele.ProducerConfig{})
		f.NoError(err)
		tx := f.transactor(stele.TransactorConfig{}).Begin()
		system, err := node.Internals().Meta.SystemTopic(f.ctx, "+test", 1)
		f.NoError(err)

		ways := map[string]func(name string, partition uint32, r stele.Record) error{
			"Produce": func(name string, _ uint32, r stele.Record) error { _, err := p.Produce(f.ctx, name, r); return err },
			"ProduceTo": func(name string, partition uint32, r stele.Record) error {
				_, err := p.ProduceTo(f.ctx, name, partition, r)
				return err
			},
			"ProduceIf": func(name string, partition uint32, r stele.Record) error {
				return p.ProduceIf(f.ctx, stele.TopicPartition{Topic: name, Partition: partition}, 0, r)
			},
			"ProduceAsync": func(name string, _ uint32, r stele.Record) error {
				done := make(chan error, 1)
				p.ProduceAsync(f.ctx, name, r, func(_ stele.Position, err error) { done <- err })
				return <-done
			},
			"Accept": func(name string, _ uint32, r stele.Record) error { _, err := node.Accept(f.ctx, name, r); return err },
			"AcceptTo": func(name string, partition uint32, r stele.Record) error {
				_, err := node.AcceptTo(f.ctx, name, partition, r)
				return err
			},
			"Tx.Produce": func(name string, _ uint32, r stele.Record) error { return tx.Produce(f.ctx, name, r) },
			"Tx.ProduceTo": func(name string, partition uint32, r stele.Record) error {
				return tx.ProduceTo(f.ctx, name, partition, r)
			},
		}
		plain := words("x")[0]
		for _, rule := range []struct {
			topic  string
			record stele.Record
			want   error
		}{
			{"small", padded("x", 1<<20), (*stele.TooLargeError)(nil)},
			{"in", padded("x", topic.MaxRecordSize), (*stele.TooLargeError)(nil)},
			{"compacted", plain, stele.ErrKeyRequired},
			{"in", words("invalid")[0], (*stele.ValidationError)(nil)},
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
		f.NoError(node.FlushIngress(f.ctx))
		for _, name := range []string{"small", "compacted", "in", "b"} {
			f.Empty(f.read(name), name)
		}
	})
}

// A topic that stops taking writes still gets what was accepted for it, and dead letters.
func TestAcceptedRecordsAreNotRefusedLater(t *testing.T) {
	run(t, 1, func(f *fixture) {
		node := f.node()
		f.create("small", stele.TopicConfig{MaxRecordBytes: 100})
		f.ok(node.CreateQueue(f.ctx, "in", "q", stele.QueueConfig{DeadLetter: "small"}))
		tx := f.transactor(stele.TransactorConfig{}).Begin()
		f.NoError(tx.Produce(f.ctx, "small", words("committed")...))
		f.create("parent", stele.TopicConfig{MaxRecordBytes: 100})
		f.NoError(node.Attach(f.ctx, "parent", "small", stele.AttachConfig{Delay: time.Hour}))
		f.finish(tx)

		f.ok(node.Accept(f.ctx, "in", padded("dead", 1000)))
		q, err := node.OpenQueue(f.ctx, "in", "q")
		f.NoError(err)
		tasks, err := q.Receive(f.ctx, 1)
		f.NoError(err)
		f.NoError(q.Reject(f.ctx, tasks...))
		f.await(func() bool { return f.read("small") == "committed dead" })
	})
}
