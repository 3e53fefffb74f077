package group_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
)

func TestResetListDelete(t *testing.T) {
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		n := f.node()
		f.write(3, 0, 1)
		time.Sleep(time.Second)
		middle := time.Now().Add(-time.Second / 2)
		f.write(2, 0, 1)
		require.NoError(t, n.ResetGroup(f.ctx, "g", "orders", stele.FromEnd()))
		f.requireOffsets(5, 5)
		require.NoError(t, n.ResetGroup(f.ctx, "g", "orders", stele.FromTime(middle)))
		require.NoError(t, n.ResetGroup(f.ctx, "g", "orders", stele.FromOffset(1), 1))
		require.ErrorAs(t, n.ResetGroup(f.ctx, "g", "orders", stele.FromOffset(6)), new(*stele.OutOfRangeError))
		require.ErrorAs(t, n.ResetGroup(f.ctx, "g", "orders", stele.FromEnd(), 0, 2), new(*stele.NoPartitionError))
		f.requireOffsets(3, 1)
		f.consume(6)
		require.NoError(t, n.ResetGroup(f.ctx, "g", "orders", stele.FromStart()))
		f.consume(10)

		f.join(stele.ConsumerConfig{Group: "busy"})
		require.ErrorIs(t, n.ResetGroup(f.ctx, "busy", "orders", stele.FromEnd()), stele.ErrGroupActive)
		require.ErrorIs(t, n.DeleteGroup(f.ctx, "busy"), stele.ErrGroupActive)
		names, err := n.ListGroups(f.ctx)
		require.NoError(t, err)
		require.Equal(t, []string{"busy", "g"}, names)
		require.NoError(t, n.DeleteGroup(f.ctx, "g"))
		require.ErrorIs(t, n.DeleteGroup(f.ctx, "g"), stele.ErrGroupNotFound)
		f.consume(10)
	})
}

func TestInvalidInputChangesNothing(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		topics := []string{"orders"}
		for _, cfg := range []stele.ConsumerConfig{
			{Topics: topics},
			{Group: "a\nb", Topics: topics},
			{Group: "g"},
			{Group: "g", Topics: []string{"+coord"}},
			{Group: "g", Topics: topics, Name: strings.Repeat("x", 180)},
			{Group: "g", Topics: topics, SessionTimeout: time.Millisecond},
			{Group: "g", Topics: topics, RevokeTimeout: -1},
			{Group: "g", Topics: topics, CommitInterval: -1},
			{Group: "g", Topics: topics, MaxPollRecords: -1},
			{Group: "g", Topics: topics, Concurrency: 1001},
			{Group: "g", Topics: topics, IdleTimeout: 1},
			{Group: "g", Topics: topics, ProcessTimeout: -1},
		} {
			_, err := f.node().NewConsumer(f.ctx, cfg)
			require.ErrorAs(t, err, new(*stele.InvalidError), "%+v", cfg)
		}
		_, err := f.node().NewConsumer(f.ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"orders", "missing"}})
		require.ErrorIs(t, err, stele.ErrTopicNotFound)
		_, err = f.node().DescribeGroup(f.ctx, "g")
		require.ErrorIs(t, err, stele.ErrGroupNotFound)
		names, err := f.node().ListGroups(f.ctx)
		require.NoError(t, err)
		require.Empty(t, names)
	})
}

func TestTopicLimitChangesNothing(t *testing.T) {
	longtest.Skip(t)
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		var topics []string
		for i := range 256 {
			topics = append(topics, fmt.Sprint("t", i))
			_, err := f.node().CreateTopic(f.ctx, topics[i], stele.TopicConfig{})
			require.NoError(t, err)
		}
		c, err := f.node().NewConsumer(f.ctx, stele.ConsumerConfig{Group: "g", Topics: topics})
		require.NoError(t, err)
		require.NoError(t, c.Close(f.ctx))
		before := f.describe()

		_, err = f.node().NewConsumer(f.ctx, stele.ConsumerConfig{Group: "g", Topics: append(topics, "orders")})
		require.ErrorAs(t, err, new(*stele.InvalidError))
		_, err = f.node().NewConsumer(f.ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"orders"}})
		require.ErrorIs(t, err, stele.ErrGroupLimit)
		require.ErrorIs(t, f.node().ResetGroup(f.ctx, "g", "orders", stele.FromEnd()), stele.ErrGroupLimit)
		require.Equal(t, before, f.describe())
	})
}

func TestDeleteOffsets(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		n := f.node()
		f.createTopic("old", stele.TopicConfig{})
		require.ErrorIs(t, n.DeleteGroupOffsets(f.ctx, "g", "old"), stele.ErrGroupNotFound)
		require.NoError(t, n.ResetGroup(f.ctx, "g", "old", stele.FromEnd()))
		c := f.join(stele.ConsumerConfig{})
		f.requireOffsets(0, stele.NoOffset)
		require.ErrorIs(t, n.DeleteGroupOffsets(f.ctx, "g", "orders"), stele.ErrGroupActive)
		require.ErrorIs(t, n.DeleteGroupOffsets(f.ctx, "g", "missing"), stele.ErrTopicNotFound)
		for range 2 {
			require.NoError(t, n.DeleteGroupOffsets(f.ctx, "g", "old"))
		}
		f.write(1, 0)
		f.poll(c, 1)
		require.NoError(t, c.Commit(f.ctx))
		f.Restart(0)
		f.requireOffsets(1)
	})
}
