package group_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

func TestCommit(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(10, 0)
		c := f.join(stele.ConsumerConfig{})
		records := f.poll(c, 10)
		f.pollNothing(c)
		f.requireOffsets(0)
		require.NoError(t, c.CommitRecords(f.ctx, records[3]))
		require.NoError(t, c.CommitRecords(f.ctx, records[1]))
		f.requireOffsets(4)
		require.EqualValues(t, 6, f.describe().Lag)

		f.Restart(0)
		require.ErrorIs(t, c.Commit(f.ctx), stele.ErrClosed)
		c = f.join(stele.ConsumerConfig{AutoCommit: true, MaxPollRecords: 2})
		require.Len(t, c.Assignment(), 1, "the crashed member is evicted at once")
		require.ErrorAs(t, c.CommitRecords(f.ctx, records[9]), new(*stele.InvalidError))
		require.EqualValues(t, 4, f.poll(c, 4)[0].Offset)
		require.NoError(t, c.Close(f.ctx))
		f.requireOffsets(6)
		_, err := c.Poll(f.ctx)
		require.ErrorIs(t, err, stele.ErrClosed)
	})
}

func TestFailingHandlerLosesNothing(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(5, 0)
		c := f.join(stele.ConsumerConfig{SessionTimeout: time.Second})
		ctx, cancel := context.WithCancel(f.ctx)
		defer cancel()
		failure := errors.New("failure")
		var seen []stele.Offset
		handler := func(ctx context.Context, r stele.ConsumerRecord) error {
			switch seen = append(seen, r.Offset); len(seen) {
			case 1:
				time.Sleep(3 * time.Second)
				_, err := c.Poll(ctx)
				require.ErrorIs(t, err, stele.ErrRefused)
			case 2:
				return failure
			case 4:
				panic("boom")
			case 6:
				cancel()
			}
			return nil
		}
		require.ErrorIs(t, c.Run(ctx, handler), failure)
		f.requireOffsets(1)
		require.ErrorContains(t, c.Run(ctx, handler), "boom")
		require.NoError(t, c.Commit(ctx))
		f.requireOffsets(2)
		require.ErrorIs(t, c.Run(ctx, handler), context.Canceled)
		f.requireOffsets(4)
		require.Equal(t, []stele.Offset{0, 1, 1, 2, 2, 3}, seen)
		require.NoError(t, c.Close(ctx))
		require.Empty(t, f.describe().Members)
	})
}

func TestGracefulRebalance(t *testing.T) {
	run(t, 1, 4, func(t *testing.T, f *fixture) {
		var a *stele.Consumer
		var revoked []stele.TopicPartition
		a = f.join(stele.ConsumerConfig{OnRevoke: func(ctx context.Context, partitions []stele.TopicPartition, lost bool) {
			require.False(t, lost)
			require.NoError(t, a.Commit(ctx))
			revoked = partitions
		}})
		f.write(2, 0, 1, 2, 3)
		f.poll(a, 8)
		b := f.join(stele.ConsumerConfig{})
		f.pollNothing(b)
		require.True(t, f.describe().Rebalancing)

		f.write(1, 0, 1, 2, 3)
		began := time.Now()
		f.poll(a, 2)
		f.poll(b, 2)
		require.Less(t, time.Since(began), 100*time.Millisecond)
		require.Equal(t, revoked, b.Assignment())

		kept := a.Assignment()
		require.NoError(t, a.Close(f.ctx))
		require.Equal(t, kept, revoked)
		f.pollNothing(b)
		require.Len(t, b.Assignment(), 4)
		require.NoError(t, b.Commit(f.ctx))
		f.requireOffsets(3, 3, 3, 3)
	})
}

func TestSlowMemberLosesOnlyMovingPartitions(t *testing.T) {
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		f.write(2, 0, 1)
		var gone []stele.TopicPartition
		a := f.join(stele.ConsumerConfig{RevokeTimeout: time.Second, OnRevoke: func(_ context.Context, p []stele.TopicPartition, lost bool) {
			if lost {
				gone = p
			}
			panic("boom")
		}})
		records := f.poll(a, 4)
		f.poll(f.join(stele.ConsumerConfig{}), 2)
		require.ErrorIs(t, a.Commit(f.ctx), stele.ErrRevoked)
		err := a.CommitRecords(f.ctx, records...)
		require.ErrorIs(t, err, stele.ErrRevoked)
		require.ErrorIs(t, err, stele.ErrRefused)
		f.requireOffsets(2, 0)

		_, err = a.Poll(f.ctx)
		require.ErrorContains(t, err, "boom")
		require.Equal(t, []stele.TopicPartition{orders(1)}, gone)
		require.NoError(t, a.Commit(f.ctx))
	})
}

func TestCloseAbandonsBlockedHandler(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(2, 0)
		c := f.join(stele.ConsumerConfig{RevokeTimeout: time.Second})
		done := make(chan error)
		go func() {
			done <- c.Run(f.ctx, func(ctx context.Context, r stele.ConsumerRecord) error {
				if r.Offset == 1 {
					<-ctx.Done()
				}
				return nil
			})
		}()
		f.await("a background commit", func() bool { return f.describe().Lag == 1 })
		require.ErrorIs(t, c.Close(f.ctx), context.DeadlineExceeded)
		require.ErrorIs(t, <-done, stele.ErrClosed)
		f.consume(1)
	})
}

func TestPause(t *testing.T) {
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		f.write(3, 0)
		c := f.join(stele.ConsumerConfig{MaxPollRecords: 1})
		f.poll(c, 1)
		require.NoError(t, c.Pause())
		f.write(1, 1)
		f.pollNothing(c)
		require.NoError(t, c.Resume(orders(1)))
		require.EqualValues(t, 1, f.poll(c, 1)[0].Partition)
		f.pollNothing(c)
		require.NoError(t, c.Resume())
		require.ErrorAs(t, c.Pause(orders(0), orders(2)), new(*stele.NoPartitionError))
		require.EqualValues(t, 1, f.poll(c, 2)[0].Offset)
	})
}

func TestRetentionPassesOffset(t *testing.T) {
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		f.write(1, 0)
		f.consume(1)
		f.write(2, 0, 1)
		f.trim(1, 1) // so the reset is not promised the other record of partition 1
		require.NoError(t, f.node().ResetGroup(f.ctx, "g", "orders", stele.FromStart(), 1))
		_, err := f.node().SetRetention(f.ctx, "orders", stele.Retention{Age: 3 * time.Second})
		require.NoError(t, err)
		f.await("retention", func() bool { return f.describe().Lag == 0 })
		c := f.join(stele.ConsumerConfig{})
		for range 2 {
			_, err = c.Poll(f.ctx)
			require.ErrorAs(t, err, new(*stele.OutOfRangeError))
		}
		require.NoError(t, c.Pause(orders(0)))
		f.write(1, 0, 1)
		f.poll(c, 1)
		require.NoError(t, c.Close(f.ctx))
		f.poll(f.join(stele.ConsumerConfig{SkipRemoved: true}), 2)
	})
}

func TestCompactedTopic(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		require.NoError(t, f.node().DeleteTopic(f.ctx, "orders"))
		f.create(stele.TopicConfig{Compact: true})
		f.value = []byte("v")
		f.write(5, 0, 0)
		require.NoError(t, f.node().CompactTopic(f.ctx, "orders"))
		require.EqualValues(t, 9, f.consume(1)[0].Offset)
		require.Zero(t, f.describe().Lag)
	})
}

func TestAddedPartitionsStartAtZero(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(5, 0)
		c := f.join(stele.ConsumerConfig{Start: stele.FromEnd()})
		f.requireOffsets(5)
		_, err := f.node().AddPartitions(f.ctx, "orders", 3)
		require.NoError(t, err)
		f.write(2, 0, 1, 2)
		f.poll(c, 6)
	})
}

func TestRemovalFromOnceEmptyPartitionIsReported(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.consume(0)
		f.write(3, 0)
		require.NoError(t, f.node().DeleteRecords(f.ctx, orders(0), 2))
		_, err := f.join(stele.ConsumerConfig{}).Poll(f.ctx)
		require.ErrorAs(t, err, new(*stele.OutOfRangeError))
	})
}

func TestCommitDuringRunOmitsRecordInHandler(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(2, 0)
		c, failure := f.join(stele.ConsumerConfig{}), errors.New("failure")
		require.ErrorIs(t, c.Run(f.ctx, func(ctx context.Context, r stele.ConsumerRecord) error {
			if r.Offset == 0 {
				return nil
			}
			require.NoError(t, c.Commit(ctx))
			return failure
		}), failure)
		f.requireOffsets(1)
		f.poll(c, 1)
		require.NoError(t, c.Commit(f.ctx))
		f.requireOffsets(2)
	})
}
