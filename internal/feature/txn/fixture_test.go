package txn_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testmain"
)

func TestMain(m *testing.M) { testmain.Run(m) }

// A fixture is a cluster with the topics "in", "a" and "b", of one partition each.
type fixture struct {
	*feature.Fixture
	*require.Assertions
}

func run(t *testing.T, nodes int, test func(*fixture), configure ...func(*stele.Config)) {
	feature.Run(t, nodes, func(f *feature.Fixture) {
		for _, name := range []string{"in", "a", "b"} {
			f.Create(name, stele.TopicConfig{Partitions: 1})
		}
		test(&fixture{f, require.New(f)})
	}, append(configure, func(c *stele.Config) { c.Tick = 50 * time.Millisecond })...)
}

func (f *fixture) transactor(cfg stele.TransactorConfig) *stele.Transactor {
	t, err := f.Current().NewTransactor(f.Ctx, cfg)
	f.NoError(err)
	return t
}

// begin returns a transaction that writes values to "a" and "b".
func (f *fixture) begin(t *stele.Transactor, values string, consumed ...stele.ConsumerRecord) *stele.Tx {
	tx := t.Begin()
	f.NoError(errors.Join(tx.Produce(f.Ctx, "a", feature.Words(values)...), tx.Produce(f.Ctx, "b", feature.Words(values)...), tx.Consumed(consumed...)))
	return tx
}

func (f *fixture) finish(tx *stele.Tx) {
	f.NoError(tx.Commit(f.Ctx))
	f.NoError(tx.Wait(f.Ctx))
}

func (f *fixture) requireOutput(want string) {
	f.Equal([]string{want, want}, []string{f.Text("a"), f.Text("b")})
}

var groupConfig = stele.ConsumerConfig{Group: "g", Topics: []string{"in"}, SessionTimeout: 2 * time.Second, MaxPollRecords: 3}

func (f *fixture) join() (*stele.Consumer, *stele.Transactor) {
	c, err := f.Current().NewConsumer(f.Ctx, groupConfig)
	f.NoError(err)
	return c, f.transactor(stele.TransactorConfig{Consumer: c})
}

func (f *fixture) poll(c *stele.Consumer, first stele.Offset) []stele.ConsumerRecord {
	records, err := c.Poll(f.Ctx)
	f.NoError(err)
	f.Equal(first, records[0].Offset)
	return records
}

func copyToBoth(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
	time.Sleep(20 * time.Millisecond)
	return errors.Join(tx.Produce(ctx, "a", r.Record), tx.Produce(ctx, "b", r.Record))
}
