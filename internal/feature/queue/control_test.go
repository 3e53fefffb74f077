package queue_test

import (
	"bytes"
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/topictest"
)

func (f *fixture) cancels(partition uint32, offset stele.Offset) bool {
	f.Helper()
	canceled, err := f.q.Cancel(f.ctx, partition, offset)
	require.NoError(f, err)
	return canceled
}

func (f *fixture) poll(limit int, wait time.Duration) []queue.Message {
	f.Helper()
	messages, err := f.q.ReceiveWithin(f.ctx, limit, wait)
	require.NoError(f, err)
	return messages
}

func (f *fixture) offsetsOf(state queue.JobState) (all []stele.Offset) {
	for job, err := range f.q.Jobs(f.ctx, state) {
		require.NoError(f, err)
		all = append(all, job.Offset)
	}
	return all
}

func TestSnoozeOutlastsARateLimit(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{DeadLetter: "dead"}, func(f *fixture, _ *topictest.Cluster) {
		f.Allow(time.Hour)
		f.ctx = f.Ctx
		f.produce(0, numbered(0, 20)...)
		lifted := time.Now().Add(10 * time.Minute)
		var calls atomic.Int32
		defer f.work(4, func(_ context.Context, m queue.Message) error {
			calls.Add(1)
			assert.Equal(f, 1, m.Attempt)
			if time.Now().Before(lifted) {
				return queue.Snooze(time.Minute)
			}
			return nil
		})()
		time.Sleep(time.Until(lifted))
		f.drained()
		require.Equal(f, stele.QueueStatus{Acked: 20}, f.counts())
		require.EqualValues(f, 20*11, calls.Load())
	})
}

func TestAJobThatKeepsSnoozingPinsNothing(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{DeleteFinished: true}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, numbered(0, 3)...)
		defer f.work(1, func(_ context.Context, m queue.Message) error {
			if m.Offset == 0 {
				return queue.Snooze(20 * time.Second)
			}
			return nil
		})()
		f.awaitStart(3)
		require.EqualValues(f, 1, f.status().Depth)
	})
}

func TestPauseHoldsForAllNodesAndPartitions(t *testing.T) {
	feature.Run(t, 3, func(c *feature.Fixture) {
		f := newFixture(c, c.Node(0), stele.TopicConfig{Partitions: 2}, stele.QueueConfig{})
		f.produce(1, numbered(0, 2)...)
		running := f.receive(1)
		require.NoError(f, f.q.Pause(f.ctx))
		require.NoError(f, f.q.Ack(f.ctx, running...))
		require.NoError(f, f.q.SetConfig(f.ctx, stele.QueueConfig{Visibility: time.Minute}))
		f.ok(f.node.AddPartitions(f.ctx, "tasks", 3))
		f.produce(0, numbered(0, 1)...)
		f.produce(2, numbered(0, 1)...)

		leader := c.Leader("tasks", 1)
		c.Kill(leader)
		f.use(c.Node((leader + 1) % 3))
		var calls atomic.Int32
		defer f.work(2, func(context.Context, queue.Message) error { calls.Add(1); return nil })()
		time.Sleep(10 * time.Second)
		require.Zero(f, calls.Load())
		require.Equal(f, stele.QueueStatus{Paused: true, Depth: 3, Acked: 1}, f.counts())

		f.use(c.Node((leader + 2) % 3))
		require.NoError(f, f.q.Resume(f.ctx))
		time.Sleep(100 * time.Millisecond) // well within a long poll
		require.Equal(f, stele.QueueStatus{Acked: 4}, f.counts())
	})
}

func TestCancelEndsARunningHandler(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{DeadLetter: "dead", MaxAttempts: 1}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, numbered(0, 1)...)
		events := make(chan time.Time, 2)
		stop := f.work(1, func(ctx context.Context, _ queue.Message) error {
			events <- time.Now()
			<-ctx.Done()
			events <- time.Now()
			return ctx.Err()
		})
		began := <-events
		require.True(f, f.cancels(0, 0))
		require.LessOrEqual(f, (<-events).Sub(began), 10*time.Second+100*time.Millisecond)
		stop()
		require.Equal(f, stele.QueueStatus{Canceled: 1}, f.counts())
		require.False(f, f.cancels(0, 0))
		require.False(f, f.cancels(0, 1), "it was never produced")
		require.ErrorAs(f, errOf(f.q.Cancel(f.ctx, 1, 0)), new(*stele.InvalidError))
		require.ErrorAs(f, errOf(f.q.Cancel(f.ctx, 0, -1)), new(*stele.InvalidError))
	})
}

func TestCancelsAndPausesSurviveABackup(t *testing.T) {
	withNode(t, stele.TopicConfig{Retention: sizeLimit}, stele.QueueConfig{DeleteFinished: true}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, numbered(0, 7)...)
		messages := f.receive(5)
		require.NoError(f, f.q.Snooze(f.ctx, 70*time.Second, messages[:2]...))
		require.NoError(f, f.q.Ack(f.ctx, messages[2]))
		require.NoError(f, f.q.Nack(f.ctx, 30*time.Second, messages[3:]...))
		f.awaitStart(3) // the first two are only on disk
		require.False(f, f.cancels(0, 2))
		for _, offset := range []stele.Offset{1, 3, 5} { // on disk, retrying and never delivered
			require.True(f, f.cancels(0, offset), offset)
			require.False(f, f.cancels(0, offset), offset)
		}
		require.Equal(f, []stele.Offset{4, 0}, f.offsetsOf(queue.JobDelayed))
		require.Equal(f, []stele.Offset{6}, f.offsetsOf(queue.JobWaiting))
		require.NoError(f, f.q.Pause(f.ctx))

		var archive bytes.Buffer
		f.ok(backup.Write(f.ctx, f.node, &archive, backup.Config{}))
		node := feature.Start(f.TB, 1).Node(0)
		f.ok(backup.Restore(f.ctx, node, backup.RestoreConfig{}, &archive))
		f.use(node)
		require.Equal(f, stele.QueueStatus{Paused: true, Depth: 3, Delayed: 2, Acked: 1, Canceled: 3}, f.counts())
		require.Empty(f, f.poll(1, 0))
		require.NoError(f, f.q.Resume(f.ctx))
		messages = f.poll(1, 0)
		require.Len(f, messages, 1)
		require.EqualValues(f, 6, messages[0].Offset)
		require.NoError(f, f.q.Ack(f.ctx, messages...))
		require.Equal(f, map[int]int{1: 1, 2: 1}, f.finish(2))
		require.Empty(f, f.poll(1, 5*time.Second))
		require.Equal(f, stele.QueueStatus{Acked: 4, Canceled: 3}, f.counts())
	})
}

// An adapter for another framework polls, and keeps only the text of each receipt.
func TestPollAndSettleByReceipt(t *testing.T) {
	feature.Run(t, 2, func(c *feature.Fixture) {
		f := newFixture(c, c.Node(0), stele.TopicConfig{Partitions: 2, Replicas: 1}, stele.QueueConfig{})
		began := time.Now()
		require.Empty(f, f.poll(1, 5*time.Second))
		require.Equal(f, 5*time.Second, time.Since(began).Round(time.Second))
		receipt := func() (r queue.Receipt) {
			messages := f.poll(5, 0)
			require.Len(f, messages, 1)
			text, _ := messages[0].Receipt.MarshalText()
			require.NoError(f, r.UnmarshalText(text))
			return r
		}
		for p := range uint32(2) {
			f.produce(p, numbered(0, 1)...)
			first := receipt()
			require.NoError(f, f.q.NackReceipts(f.ctx, 0, first))
			require.NoError(f, f.q.AckReceipts(f.ctx, receipt()))
			require.ErrorIs(f, f.q.AckReceipts(f.ctx, first), stele.ErrStaleReceipt)
		}
		require.Equal(f, stele.QueueStatus{Acked: 2}, f.counts())
		require.ErrorAs(f, errOf(f.q.ReceiveWithin(f.ctx, 1, 8*24*time.Hour)), new(*stele.InvalidError))
		c.Kill(1)
		require.Equal(f, stele.OutcomeRetry, stele.OutcomeOf(errOf(f.q.ReceiveWithin(f.ctx, 1, 0))), "an unavailable partition is not an empty one")
	})
}

// Callers compute these with time.Until, from a time that may just have passed.
func TestADelayOrWaitThatHasPassedIsZero(t *testing.T) {
	feature.Run(t, 1, func(c *feature.Fixture) {
		f := newFixture(c, c.Node(0), stele.TopicConfig{}, stele.QueueConfig{})
		require.Empty(f, f.poll(1, -time.Hour))

		f.produce(0, numbered(0, 1)...)
		require.NoError(f, f.q.Nack(f.ctx, -time.Hour, f.poll(1, -time.Hour)...))
		require.NoError(f, f.q.Snooze(f.ctx, -time.Hour, f.poll(1, -time.Hour)...))

		again := f.poll(1, 10*time.Millisecond) // a snooze lasts at least a millisecond
		require.Len(f, again, 1)
		require.Equal(f, 2, again[0].Attempt)
	})
}
