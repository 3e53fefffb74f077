package group_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func (f *fixture) trim(partition uint32, before stele.Offset) {
	f.t.Helper()
	require.NoError(f.t, f.node().DeleteRecords(f.ctx, orders(partition), before))
}

// requireGap checks that a new consumer is told of removed records at an offset.
func (f *fixture) requireGap(partition uint32, offset stele.Offset) {
	f.t.Helper()
	c := f.join(stele.ConsumerConfig{})
	err := c.Run(f.Within(5*time.Second), func(context.Context, stele.ConsumerRecord) error { return nil })
	require.NoError(f.t, c.Close(f.ctx))

	var out *stele.OutOfRangeError
	require.ErrorAs(f.t, err, &out)
	require.Equal(f.t, partition, out.Partition)
	require.Equal(f.t, offset, out.Offset)
}

// send passes a request to the group's coordinator, as a Kafka listener or an older release would.
func (f *fixture) send(op groupstate.Op, slots ...groupstate.Slot) {
	f.t.Helper()
	topic, err := f.node().DescribeTopic(f.ctx, "orders")
	require.NoError(f.t, err)
	parts, err := f.node().Internals().Await(f.ctx, "test", 0)
	require.NoError(f.t, err)

	topics := []groupstate.Topic{{Incarnation: topic.Incarnation, Slots: slots}}
	if op == groupstate.OpRestore {
		require.NoError(f.t, parts.Groups.Restore(f.ctx, "g", topics))
		return
	}
	f.OK(parts.Groups.Call(f.ctx, groupstate.Request{Op: op, Group: "g", Topics: topics}))
}

func TestAnAddedPartitionBeginsAtZero(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.consume(0)
		f.OK(f.node().AddPartitions(f.ctx, "orders", 2))
		f.write(2, 1)
		f.trim(1, 1)
		f.requireGap(1, 0)

		c := f.join(stele.ConsumerConfig{SkipRemoved: true})
		require.EqualValues(t, 1, f.poll(c, 1)[0].Offset)
	})
}

func TestAKafkaGroupHasNoOffsetInAnAddedPartition(t *testing.T) {
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		f.send(groupstate.OpOverwrite, groupstate.Slot{Index: 0})
		f.OK(f.node().AddPartitions(f.ctx, "orders", 3))
		virtual.Sleep(5 * time.Second)
		f.requireOffsets(0, stele.NoOffset, stele.NoOffset)

		require.NoError(t, f.node().ResetGroup(f.ctx, "g", "orders", stele.FromEnd()))
		f.OK(f.node().AddPartitions(f.ctx, "orders", 4))
		virtual.Sleep(5 * time.Second)
		f.requireOffsets(0, 0, 0, stele.NoOffset)
	})
}

func TestAGroupIsPromisedAllOfACompletePartition(t *testing.T) {
	crash := func(f *fixture) {
		// The process dies in the first call of its handler, before the other partition's turn.
		c := f.join(stele.ConsumerConfig{})
		require.Error(f.t, c.Run(f.ctx, func(context.Context, stele.ConsumerRecord) error {
			f.Kill(0)
			return errors.New("crash")
		}))
		f.Restart(0)
		f.WaitReady()
	}
	reset := func(f *fixture) {
		require.NoError(f.t, f.node().ResetGroup(f.ctx, "g", "orders", stele.FromStart()))
	}
	pollOnce := func(f *fixture) {
		reset(f) // so this consumer has not looked at the partitions itself
		c := f.join(stele.ConsumerConfig{MaxPollRecords: 1})
		f.poll(c, 1)
		require.NoError(f.t, c.Close(f.ctx))
	}

	for _, begin := range []func(*fixture){crash, reset, pollOnce} {
		for partition := range uint32(2) {
			run(t, 1, 2, func(t *testing.T, f *fixture) {
				f.Allow(5 * time.Minute)
				f.ctx = f.Ctx
				f.write(3, 0, 1)
				begin(f)
				virtual.Sleep(15 * time.Second) // a crashed member has left the group

				f.trim(partition, 2)
				f.requireGap(partition, 0)
			})
		}
	}
}

func TestAPartitionThatHasLostRecordsHasNoOffsetUntilACommit(t *testing.T) {
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		f.write(4, 0, 1)
		f.trim(1, 1)
		c := f.join(stele.ConsumerConfig{})
		f.poll(c, 7)
		virtual.Sleep(time.Minute)
		f.requireOffsets(0, stele.NoOffset)
		require.NoError(t, c.Close(f.ctx))

		// The next owner may find older records removed, but no newer one.
		f.trim(1, 3)
		c = f.join(stele.ConsumerConfig{})
		f.poll(c, 5)
		require.NoError(t, c.Close(f.ctx))

		f.write(1, 1)
		f.trim(1, 5)
		f.requireGap(1, 4)
	})
}

func TestAfterACommitOnlyOlderRecordsMayExpire(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(7, 0)
		for _, start := range []stele.Offset{1, 3, 5} {
			f.trim(0, start)
			c := f.join(stele.ConsumerConfig{MaxPollRecords: 1})
			require.Equal(t, start, f.poll(c, 1)[0].Offset)
			require.NoError(t, errors.Join(c.Commit(f.ctx), c.Close(f.ctx)))
		}

		f.write(2, 0)
		f.trim(0, 8)
		f.requireGap(0, 7)
	})
}

func TestAHandlerThatFailsAgainOnItsFirstRecordLeavesNothingToCommit(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(4, 0)
		f.trim(0, 1)
		c := f.join(stele.ConsumerConfig{})
		for range 2 {
			err := c.Run(f.ctx, func(context.Context, stele.ConsumerRecord) error { return errors.New("no database") })
			requirePosition(t, err, 0, 1)
		}

		require.NoError(t, c.Commit(f.ctx))
		f.requireOffsets(stele.NoOffset)
	})
}

func TestAGroupThatHasGotNoRecordHasNotBegun(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(5, 0)
		f.trim(0, 1)
		require.NoError(t, f.join(stele.ConsumerConfig{}).Close(f.ctx))
		f.trim(0, 2)

		c := f.join(stele.ConsumerConfig{})
		require.NoError(t, c.Pause())
		virtual.Sleep(time.Minute)
		f.trim(0, 3)
		require.NoError(t, c.Resume())
		require.EqualValues(t, 3, f.poll(c, 2)[0].Offset)
	})
}

func TestOlderRecordsMayExpireWhileAPartitionIsPaused(t *testing.T) {
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		f.write(3, 0, 1)
		f.trim(1, 1)
		c := f.join(stele.ConsumerConfig{})
		require.NoError(t, c.Pause())
		virtual.Sleep(time.Minute)
		f.trim(1, 2)

		require.NoError(t, c.Resume(orders(0)))
		f.poll(c, 3)
		virtual.Sleep(time.Minute)
		require.NoError(t, c.Resume(orders(1)))
		require.EqualValues(t, 2, f.poll(c, 1)[0].Offset)
	})
}

func TestAllTopicsOfAGroupGrowAtOnce(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		topics := []string{"orders"}
		for i := range 10 {
			topics = append(topics, fmt.Sprint("child-", i))
			f.Create(topics[i+1], stele.TopicConfig{})
			require.NoError(t, f.node().Attach(f.ctx, "orders", topics[i+1], stele.AttachConfig{}))
		}

		c := f.join(stele.ConsumerConfig{Topics: topics})
		f.OK(f.node().AddPartitions(f.ctx, "orders", 2))
		virtual.Sleep(500 * time.Millisecond)
		require.Len(t, c.Assignment(), 2*len(topics))
	})
}

func TestAResetJustAfterPartitionsWereAdded(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.consume(0)
		f.OK(f.node().AddPartitions(f.ctx, "orders", 3))
		require.NoError(t, f.node().ResetGroup(f.ctx, "g", "orders", stele.FromEnd(), 2))
		f.write(2, 1)
		f.trim(1, 1)
		require.EqualValues(t, 0, f.describe().Partitions[1].Offset)
		f.requireGap(1, 0)
	})
}

func TestRetentionMayRunUntilAGroupBegins(t *testing.T) {
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		f.write(3, 0, 1)
		f.trim(0, 1)
		f.trim(1, 1)

		// The first consumer has not polled when it hands a partition to the second.
		first := f.join(stele.ConsumerConfig{})
		virtual.Sleep(time.Second)
		f.trim(0, 2)
		f.trim(1, 2)
		second := f.join(stele.ConsumerConfig{})
		require.EqualValues(t, 2, f.poll(second, 1)[0].Offset)
		require.NoError(t, errors.Join(first.Close(f.ctx), second.Close(f.ctx)))

		// A reset to the start takes effect when the consumers return, but covers every later record.
		f.write(2, 0, 1)
		require.NoError(t, f.node().ResetGroup(f.ctx, "g", "orders", stele.FromStart()))
		f.trim(0, 4)
		f.consume(4)

		require.NoError(t, f.node().ResetGroup(f.ctx, "g", "orders", stele.FromStart(), 0))
		f.write(1, 0)
		f.trim(0, 6)
		f.requireGap(0, 5)
	})
}

func TestPartitionsThatWereNotResetAreNotTakenForAddedOnes(t *testing.T) {
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		f.write(2, 0, 1)
		f.trim(1, 1)
		require.NoError(t, f.node().ResetGroup(f.ctx, "g", "orders", stele.FromEnd(), 0))
		virtual.Sleep(5 * time.Second)
		f.consume(1)
	})
}

// storeOldGroup stores a group as 0.9.0 left it if it had not reached partition 1.
func (f *fixture) storeOldGroup() {
	f.send(groupstate.OpRestore,
		groupstate.Slot{Index: 0, Position: ext.Position{Mark: ext.Mark{Offset: 2}, Guard: 1}},
		groupstate.Slot{Index: 1, Position: ext.Oldest()})
}

func TestAnOldGroupBeginsAtTheOldestRecord(t *testing.T) {
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		f.write(2, 0, 1)
		f.trim(1, 1)
		f.storeOldGroup()
		f.consume(1)
	})
}

func TestLostRecordsAreListedForAPartitionWithoutACommit(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 1, 2, func(t *testing.T, f *fixture) {
		f.Allow(20 * time.Minute)
		f.ctx = f.Ctx
		f.write(2, 0, 1)
		f.storeOldGroup()
		virtual.Sleep(2 * time.Minute)
		f.trim(1, 1)

		f.await("the loss is listed", func() bool {
			virtual.Sleep(30 * time.Second)
			problems, err := f.node().Problems(f.ctx)
			require.NoError(t, err)
			return slices.ContainsFunc(problems, func(p stele.Problem) bool { return p.Code == "group_losing_records" })
		})
	})
}

func TestASkipKeepsTheCheckForMissedTombstones(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.createTopic("prices", stele.TopicConfig{Compact: true, TombstoneAge: time.Second})
		set := func(key string, value []byte) { f.Write("prices", 0, stele.Record{Key: []byte(key), Value: value}) }
		cfg := stele.ConsumerConfig{Topics: []string{"prices"}}
		poll := func() error {
			c := f.join(cfg)
			_, err := c.Poll(f.ctx)
			return errors.Join(err, c.Commit(f.ctx), c.Close(f.ctx))
		}

		set("tea", []byte("1"))
		require.NoError(t, poll())
		set("bad", []byte("?"))
		set("tea", nil)
		set("jam", []byte("2"))
		virtual.Sleep(15 * time.Second)

		require.NoError(t, f.node().SeekGroup(f.ctx, "g", "prices", stele.FromOffset(2)))
		require.ErrorIs(t, poll(), stele.ErrMissedDelete)

		for _, to := range []stele.Start{stele.FromOffset(0), stele.FromStart(), stele.FromOffset(1)} {
			require.NoError(t, f.node().SeekGroup(f.ctx, "g", "prices", to))
			require.NoError(t, poll(), "a group that starts again, or has passed the tombstone")
		}
	})
}

func TestAGroupThatSeeksToTheStartHasNotBegunAgain(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.write(5, 0)
		f.trim(0, 1)
		c := f.join(stele.ConsumerConfig{})
		f.poll(c, 4)
		rewind := func() {
			require.NoError(t, f.node().SeekGroup(f.ctx, "g", "orders", stele.FromStart()))
			virtual.Sleep(10 * time.Second)
		}

		require.NoError(t, c.Pause())
		rewind()
		f.trim(0, 2)
		require.NoError(t, c.Resume())
		require.EqualValues(t, 2, f.poll(c, 3)[0].Offset)

		rewind()
		require.NoError(t, c.Close(f.ctx))
		f.trim(0, 3)
		c = f.join(stele.ConsumerConfig{MaxPollRecords: 1})
		require.EqualValues(t, 3, f.poll(c, 1)[0].Offset)

		// It is promised the records that were written after the seek.
		require.NoError(t, errors.Join(c.Commit(f.ctx), c.Close(f.ctx)))
		f.write(1, 0)
		f.trim(0, 6)
		f.requireGap(0, 5)
	})
}

// The partition is older than the new group, but newer than the consumer.
func TestARejoinReadsAnAddedPartitionFromItsOldestRecord(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		c := f.join(stele.ConsumerConfig{IdleTimeout: time.Second, Start: stele.FromEnd()})
		f.pollNothing(c)
		f.OK(f.node().AddPartitions(f.ctx, "orders", 2))
		f.write(2, 1)
		f.trim(1, 1)
		virtual.Sleep(5 * time.Second)

		require.NoError(t, f.node().DeleteGroup(f.ctx, "g"))
		require.EqualValues(t, 1, f.poll(c, 1)[0].Offset)
	})
}

func TestARejoinReadsAnAddedPartitionAfterATopicHasAppeared(t *testing.T) {
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		c := f.join(stele.ConsumerConfig{
			Topics:      []string{"orders", "later"},
			SkipDeleted: true,
			IdleTimeout: time.Second,
			Start:       stele.FromEnd(),
		})
		f.pollNothing(c)
		f.OK(f.node().AddPartitions(f.ctx, "orders", 2))
		f.OK(f.node().CreateTopic(f.ctx, "later", stele.TopicConfig{}))
		for range 15 {
			f.pollNothing(c)
			virtual.Sleep(time.Second)
		}
		f.write(1, 1)
		virtual.Sleep(5 * time.Second)

		require.NoError(t, f.node().DeleteGroup(f.ctx, "g"))
		require.EqualValues(t, 0, f.poll(c, 1)[0].Offset)
	})
}
