package outbox_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/topictest"
)

// A fixture is a cluster with the topics "in", "a" and "b", of one partition each. It
// refuses records with the value "invalid".
type fixture struct {
	*topictest.Cluster
	*require.Assertions
	ctx context.Context
	via int // the node that methods call
}

func run(t *testing.T, nodes int, test func(*fixture), configure ...func(*stele.Config)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
		defer cancel()
		f := &fixture{Assertions: require.New(t), ctx: ctx, Cluster: topictest.Start(t, nodes, append(configure, func(c *stele.Config) {
			c.Tick, c.IngressBytes = 50*time.Millisecond, 1<<20
			c.Validate = func(_ context.Context, _ string, r stele.Record) error {
				if string(r.Value) == "invalid" {
					return errors.New("invalid")
				}
				return nil
			}
		})...)}
		for _, name := range []string{"in", "a", "b"} {
			f.create(name, stele.TopicConfig{})
		}
		test(f)
	})
}

func (f *fixture) node() *stele.Node { return f.Node(f.via) }

func (f *fixture) ok(_ any, err error) { f.NoError(err) }

func (f *fixture) create(name string, cfg stele.TopicConfig) {
	cfg.Partitions = max(cfg.Partitions, 1)
	f.ok(f.node().CreateTopic(f.ctx, name, cfg))
}

func (f *fixture) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(f.ctx, d)
	context.AfterFunc(ctx, cancel)
	return ctx
}

func (f *fixture) await(done func() bool) {
	for !done() {
		f.NoError(f.ctx.Err())
		time.Sleep(200 * time.Millisecond)
	}
}

// words returns a record for each word.
func words(s string) (records []stele.Record) {
	for w := range strings.FieldsSeq(s) {
		records = append(records, stele.Record{Value: []byte(w)})
	}
	return records
}

// padded returns a record that read shows as word.
func padded(word string, size int) stele.Record {
	return stele.Record{Value: []byte(word), Headers: []stele.Header{{Value: make([]byte, size)}}}
}

func numbers(n int) string {
	all := make([]string, n)
	for i := range all {
		all[i] = fmt.Sprint(i)
	}
	return strings.Join(all, " ")
}

// read returns the values in a topic, separated by spaces.
func (f *fixture) read(topic string) string {
	r, err := f.node().NewTopicReader(f.ctx, stele.TopicReaderConfig{Topics: []string{topic}, StopAtEnd: true})
	f.NoError(err)
	defer r.Close()
	var values []string
	for record, err := range r.Records(f.ctx) {
		f.NoError(err)
		values = append(values, string(record.Value))
	}
	return strings.Join(values, " ")
}

func (f *fixture) accept(topic, values string) stele.Delivery {
	d, err := f.node().Accept(f.ctx, topic, words(values)...)
	f.NoError(err)
	return d
}

func (f *fixture) transactor(cfg stele.TransactorConfig) *stele.Transactor {
	t, err := f.node().NewTransactor(f.ctx, cfg)
	f.NoError(err)
	return t
}

// begin returns a transaction that writes values to "a" and "b".
func (f *fixture) begin(t *stele.Transactor, values string, consumed ...stele.ConsumerRecord) *stele.Tx {
	tx := t.Begin()
	f.NoError(errors.Join(tx.Produce(f.ctx, "a", words(values)...), tx.Produce(f.ctx, "b", words(values)...), tx.Consumed(consumed...)))
	return tx
}

func (f *fixture) finish(tx *stele.Tx) {
	f.NoError(tx.Commit(f.ctx))
	f.NoError(tx.Wait(f.ctx))
}

func (f *fixture) requireOutput(want string) {
	f.Equal([]string{want, want}, []string{f.read("a"), f.read("b")})
}

var groupConfig = stele.ConsumerConfig{Group: "g", Topics: []string{"in"}, SessionTimeout: 2 * time.Second, MaxPollRecords: 3}

func (f *fixture) join() (*stele.Consumer, *stele.Transactor) {
	c, err := f.node().NewConsumer(f.ctx, groupConfig)
	f.NoError(err)
	return c, f.transactor(stele.TransactorConfig{Consumer: c})
}

func (f *fixture) poll(c *stele.Consumer, first stele.Offset) []stele.ConsumerRecord {
	records, err := c.Poll(f.ctx)
	f.NoError(err)
	f.Equal(first, records[0].Offset)
	return records
}

func copyToBoth(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
	time.Sleep(20 * time.Millisecond)
	return errors.Join(tx.Produce(ctx, "a", r.Record), tx.Produce(ctx, "b", r.Record))
}
