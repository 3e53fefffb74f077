package group_test

import (
	"cmp"
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/group"
)

func TestMain(m *testing.M) { testmain.Run(m) }

// A fixture is a cluster with the topic "orders". Its methods use the group "g".
type fixture struct {
	*feature.Fixture
	t     *testing.T
	ctx   context.Context
	value []byte // of the records written
}

func run(t *testing.T, nodes int, partitions uint32, test func(*testing.T, *fixture), configure ...func(*stele.Config)) {
	virtual.Test(t, func(t *testing.T) {
		f := &fixture{Fixture: feature.Start(t, nodes, configure...), t: t}
		f.ctx = f.Ctx
		f.create(stele.TopicConfig{Partitions: partitions})
		test(t, f)
	})
}

func (f *fixture) node() *stele.Node { return f.Current() }

func (f *fixture) create(cfg stele.TopicConfig) { f.createTopic("orders", cfg) }

func (f *fixture) createTopic(name string, cfg stele.TopicConfig) { f.Create(name, cfg) }

func (f *fixture) write(n int, partitions ...uint32) {
	f.t.Helper()
	f.writeTo("orders", n, partitions...)
}

func (f *fixture) writeTo(topic string, n int, partitions ...uint32) {
	f.Helper()
	for _, partition := range partitions {
		f.Write(topic, partition, slices.Repeat([]stele.Record{{Key: []byte("k"), Value: f.value}}, n)...)
	}
}

func (f *fixture) join(cfg stele.ConsumerConfig) *stele.Consumer {
	f.t.Helper()
	cfg.Group = cmp.Or(cfg.Group, "g")
	if cfg.Topics == nil {
		cfg.Topics = []string{"orders"}
	}
	c, err := f.node().NewConsumer(f.ctx, cfg)
	require.NoError(f.t, err)
	return c
}

func (f *fixture) poll(c *stele.Consumer, n int) (all []stele.ConsumerRecord) {
	f.t.Helper()
	for len(all) < n {
		records, err := c.Poll(f.ctx)
		require.NoError(f.t, err)
		all = append(all, records...)
	}
	require.Equal(f.t, n, len(all))
	return all
}

func (f *fixture) pollNothing(c *stele.Consumer) {
	f.t.Helper()
	ctx, cancel := context.WithTimeout(f.ctx, 300*time.Millisecond)
	defer cancel()
	_, err := c.Poll(ctx)
	require.ErrorIs(f.t, err, context.DeadlineExceeded)
}

// consume joins, commits exactly n records and leaves.
func (f *fixture) consume(n int) []stele.ConsumerRecord {
	f.t.Helper()
	c := f.join(stele.ConsumerConfig{})
	records := f.poll(c, n)
	f.pollNothing(c)
	require.NoError(f.t, c.Commit(f.ctx))
	require.NoError(f.t, c.Close(f.ctx))
	return records
}

func (f *fixture) describe() stele.GroupInfo {
	f.t.Helper()
	info, err := f.node().DescribeGroup(f.ctx, "g")
	require.NoError(f.t, err)
	return info
}

func (f *fixture) requireOffsets(want ...stele.Offset) {
	f.t.Helper()
	var got []stele.Offset
	for _, p := range f.describe().Partitions {
		got = append(got, p.Offset)
	}
	require.Equal(f.t, want, got)
}

func (f *fixture) await(what string, done func() bool) { f.Until(what, done) }

func orders(partition uint32) stele.TopicPartition {
	return stele.TopicPartition{Topic: "orders", Partition: partition}
}

func requirePosition(t *testing.T, err error, partition uint32, offset stele.Offset) {
	t.Helper()
	var at *group.RecordError
	require.ErrorAs(t, err, &at)
	require.Equal(t, group.RecordError{Topic: "orders", Partition: partition, Offset: offset, Err: at.Err}, *at)
}
