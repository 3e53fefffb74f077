package group_test

import (
	"context"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

func TestARunningGroupIsMoved(t *testing.T) {
	run(t, 3, 2, func(t *testing.T, f *fixture) {
		f.write(2, 0, 1)
		time.Sleep(time.Second)
		between := time.Now()
		time.Sleep(time.Second)
		f.write(1, 0, 1)
		done := func(context.Context, stele.ConsumerRecord, int) error { return nil }
		a, b := f.start(stele.ConsumerConfig{}, done), f.start(stele.ConsumerConfig{Concurrency: 2}, done)
		f.await("one partition each", func() bool { return len(b.Assignment()) == 1 })
		f.awaitLag(0)
		for _, c := range []struct {
			to         stele.Start
			partitions []uint32
			want       []string
		}{
			{stele.FromStart(), nil, []string{"0/0", "0/1", "0/2", "1/0", "1/1", "1/2"}},
			{stele.FromOffset(1), []uint32{1}, []string{"1/1", "1/2"}},
			{stele.FromTime(between), nil, []string{"0/2", "1/2"}},
		} {
			na, nb, began := len(a.seen()), len(b.seen()), time.Now()
			require.NoError(t, f.node().SeekGroup(f.ctx, "g", "orders", c.to, c.partitions...))
			f.awaitLag(0)
			require.ElementsMatch(t, c.want, slices.Concat(a.seen()[na:], b.seen()[nb:]))
			require.Less(t, time.Since(began), time.Second)
		}
	})
}

func TestSeekingSkipsARecordThatKeepsFailing(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(3, 0)
		c := f.start(stele.ConsumerConfig{RetryDelay: time.Hour}, func(_ context.Context, r stele.ConsumerRecord, _ int) error {
			if r.Offset == 0 {
				return errTransient
			}
			return nil
		})
		f.await("the failure", func() bool { return len(c.seen()) == 1 })
		require.NoError(t, f.node().SeekGroup(f.ctx, "g", "orders", stele.FromEnd()))
		f.write(1, 0)
		f.awaitLag(0)
		require.Equal(t, []string{"0/0", "0/3"}, c.seen())
	})
}

func TestSeekingAMisspelledGroupFails(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		require.ErrorIs(t, f.node().SeekGroup(f.ctx, "gg", "orders", stele.FromEnd()), stele.ErrGroupNotFound)
		require.NoError(t, f.node().ResetGroup(f.ctx, "g", "orders", stele.FromStart()))
		require.ErrorIs(t, f.node().SeekGroup(f.ctx, "gg", "orders", stele.FromEnd()), stele.ErrGroupNotFound)
		require.NoError(t, f.node().SeekGroup(f.ctx, "g", "orders", stele.FromEnd()))
		groups, err := f.node().ListGroups(f.ctx)
		require.NoError(t, err)
		require.Equal(t, []string{"g"}, groups)
	})
}

func TestCommitsFromBeforeASeekAreFenced(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.createTopic("out", stele.TopicConfig{})
		f.write(5, 0)
		c := f.join(stele.ConsumerConfig{})
		defer c.Close(f.ctx)
		old := f.poll(c, 5)
		require.NoError(t, f.node().SeekGroup(f.ctx, "g", "orders", stele.FromOffset(1)))
		require.ErrorIs(t, c.CommitRecords(f.ctx, old...), stele.ErrRevoked)
		f.requireOffsets(1)

		old = f.poll(c, 4)
		transactor, err := f.node().NewTransactor(f.ctx, stele.TransactorConfig{Consumer: c})
		require.NoError(t, err)
		defer transactor.Close(f.ctx)
		tx := transactor.Begin()
		require.NoError(t, tx.Produce(f.ctx, "out", old[0].Record))
		require.NoError(t, tx.Consumed(old...))
		require.NoError(t, f.node().SeekGroup(f.ctx, "g", "orders", stele.FromStart()))
		require.ErrorIs(t, tx.Commit(f.ctx), stele.ErrRevoked)
		require.LessOrEqual(t, f.describe().Partitions[0].Offset, stele.Offset(0), "the consumer may have fixed its start already")
		require.Empty(t, f.Read("out"))
		require.EqualValues(t, 0, f.poll(c, 5)[0].Offset)
	})
}

func TestAPauseCanEndWithItsPartition(t *testing.T) {
	for _, resume := range []bool{false, true} {
		run(t, 1, 2, func(t *testing.T, f *fixture) {
			c := f.join(stele.ConsumerConfig{ResumeOnRevoke: resume})
			defer c.Close(f.ctx)
			require.NoError(t, c.Pause(orders(0), orders(1)))
			other := f.join(stele.ConsumerConfig{})
			f.await("a partition moves", func() bool { return len(other.Assignment()) == 1 })
			moved := other.Assignment()[0]
			require.NoError(t, other.Close(f.ctx))
			f.await("it returns", func() bool { return len(c.Assignment()) == 2 })
			f.write(1, 0, 1)
			if resume {
				require.Equal(t, moved.Partition, f.poll(c, 1)[0].Partition)
			}
			f.pollNothing(c)
		})
	}
}
