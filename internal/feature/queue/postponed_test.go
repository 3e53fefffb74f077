package queue_test

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/queue/postponed"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/topictest"
)

// each passes the next n messages to handle, in batches.
func (f *fixture) each(n int, handle func([]stele.QueueMessage) error) {
	f.Helper()
	for n > 0 {
		messages, err := f.q.Receive(f.ctx, min(n, 1024))
		require.NoError(f, err)
		require.NoError(f, handle(messages))
		n -= len(messages)
	}
}

func (f *fixture) postpone(n int, d time.Duration) {
	f.Helper()
	f.each(n, func(m []stele.QueueMessage) error { return f.q.Nack(f.ctx, d, m...) })
}

// finish acknowledges n distinct numbered records, and counts them by attempt.
func (f *fixture) finish(n int) map[int]int {
	f.Helper()
	seen, attempts := map[stele.Offset]bool{}, map[int]int{}
	f.each(n, func(messages []stele.QueueMessage) error {
		for _, m := range messages {
			if seen[m.Offset] || string(m.Value) != strconv.Itoa(int(m.Offset)) {
				return fmt.Errorf("offset %d is repeated or has the value %q", m.Offset, m.Value)
			}
			seen[m.Offset] = true
			attempts[m.Attempt]++
		}
		return f.q.Ack(f.ctx, messages...)
	})
	return attempts
}

func (f *fixture) awaitStart(want int) {
	f.Helper()
	for ; ; time.Sleep(time.Second) {
		ranges, err := f.node.Offsets(f.ctx, "tasks")
		require.NoError(f, err)
		if ranges[0].Start == stele.Offset(want) {
			return
		}
	}
}

func (f *fixture) counts() stele.QueueStatus {
	s := f.status()
	s.Config, s.OldestAge = stele.QueueConfig{}, 0
	return s
}

// store returns the name of the topic that holds the postponed tasks.
func (f *fixture) store() string {
	t, err := f.node.DescribeTopic(f.ctx, "tasks")
	require.NoError(f, err)
	return postponed.TopicOf(t.Incarnation)
}

func TestPostponedTasksDelayAndPinNothing(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{DeleteFinished: true, DeadLetter: "dead", MaxAttempts: 2}, func(f *fixture, c *topictest.Cluster) {
		const n, delay = 6000, 90 * time.Second
		f.produce(0, numbered(0, n+10)...)
		began := time.Now()
		f.postpone(n, delay)
		require.Equal(f, map[int]int{1: 10}, f.finish(10))
		f.awaitStart(n + 10)
		require.Equal(f, stele.QueueStatus{Depth: n, Delayed: n, Acked: 10}, f.counts())
		topics, err := f.node.ListTopics(f.ctx)
		require.NoError(f, err)
		require.Len(f, topics, 2)

		c.Kill(0)
		c.Restart(0)
		f.use(c.Node(0))
		f.receivesNothing(time.Until(began.Add(delay)) - time.Millisecond)
		f.postpone(1, 0) // its last attempt
		require.Equal(f, map[int]int{2: n - 1}, f.finish(n-1))
		f.drained()
		require.Equal(f, stele.QueueStatus{Acked: n + 9, DeadLettered: 1}, f.counts())
		letters := f.deadLetters()
		require.Len(f, letters, 1)
		require.Equal(f, "0", string(letters[0].Value))
		f.awaitStart(n + 10) // nothing was appended

		store := f.store()
		f.ok(f.node.DescribeTopic(f.ctx, store))
		require.NoError(f, f.node.DeleteTopic(f.ctx, "tasks"))
		for err = nil; err == nil; time.Sleep(time.Second) {
			_, err = f.node.DescribeTopic(f.ctx, store)
		}
		require.ErrorIs(f, err, stele.ErrTopicNotFound)
	})
}

func TestPostponedTasksSurviveLeaderChanges(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		const n = 6000
		c := topictest.Start(t, 3, func(cfg *stele.Config) { cfg.Tick = 100 * time.Millisecond })
		f := newFixture(t, c.Connect(), stele.TopicConfig{}, stele.QueueConfig{Visibility: time.Hour})
		crash := func() {
			leader := c.Leader("tasks", 0)
			c.Kill(leader)
			c.Restart(leader)
			f.status() // until there is a leader, so that no response is lost
		}
		f.produce(0, numbered(0, n)...)
		var held []stele.QueueMessage
		f.each(4000, func(m []stele.QueueMessage) error { held = append(held, m...); return nil })
		require.NoError(f, f.q.Nack(f.ctx, 15*time.Second, held...))
		time.Sleep(25 * time.Millisecond)
		crash()
		first := f.finish(n/2 + 500)
		crash()
		rest := f.finish(n/2 - 500)
		require.Equal(f, []int{n - 4000, 4000}, []int{first[1] + rest[1], first[2] + rest[2]})
		f.receivesNothing(time.Second)
		require.Equal(f, stele.QueueStatus{Acked: n}, f.counts())
	})
}

func TestReplayAndDeletionOfPostponedTasks(t *testing.T) {
	withNode(t, stele.TopicConfig{Retention: sizeLimit}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
		const n, delay = 4200, 70 * time.Second
		f.produce(0, numbered(0, n)...)
		f.postpone(n, 3*time.Second)
		require.NoError(f, f.q.Replay(f.ctx, stele.FromStart()))
		require.Equal(f, stele.QueueStatus{Depth: n}, f.counts())
		require.Equal(f, map[int]int{1: n}, f.finish(n))
		f.receivesNothing(4 * time.Second)

		// Once the topic has dropped them, a replay from the start keeps them.
		require.NoError(f, f.q.SetConfig(f.ctx, stele.QueueConfig{DeleteFinished: true}))
		f.produce(0, numbered(n, 6)...)
		f.postpone(6, delay)
		f.awaitStart(n + 6)
		require.NoError(f, f.q.Replay(f.ctx, stele.FromStart()))
		require.Equal(f, stele.QueueStatus{Depth: 6, Delayed: 6, Acked: n}, f.counts())
		require.Equal(f, map[int]int{2: 2}, f.finish(2))
		require.NoError(f, f.q.Replay(f.ctx, stele.FromStart()))
		require.Equal(f, map[int]int{1: 2}, f.finish(2))
		f.postpone(2, delay)
		time.Sleep(time.Second)
		require.NoError(f, f.q.Replay(f.ctx, stele.FromEnd()))
		require.Equal(f, stele.QueueStatus{Acked: n + 4}, f.counts())

		f.produce(0, numbered(n+6, 1)...)
		f.postpone(1, delay)
		f.awaitStart(n + 7)
		require.NoError(f, f.node.DeleteQueue(f.ctx, "tasks", "q"))
		f.ok(f.node.CreateQueue(f.ctx, "tasks", "q", stele.QueueConfig{}))
		f.use(f.node)
		require.Zero(f, f.counts())
	})
}

func TestLargeAndLostPostponedTasks(t *testing.T) {
	withNode(t, stele.TopicConfig{Retention: sizeLimit}, stele.QueueConfig{DeleteFinished: true}, func(f *fixture, _ *topictest.Cluster) {
		large := stele.Record{Value: make([]byte, 250<<10)}
		f.produce(0, append(slices.Repeat([]stele.Record{large}, 8), stele.Record{Value: make([]byte, 300<<10)})...)
		f.postpone(9, 65*time.Second)
		f.awaitStart(8)
		var held []stele.QueueMessage
		f.each(7, func(m []stele.QueueMessage) error { held = append(held, m...); return nil })
		f.receivesNothing(time.Second) // the others do not fit in the state

		require.NoError(f, f.node.DeleteTopic(f.ctx, f.store()))
		require.NoError(f, f.q.Ack(f.ctx, held...))
		f.drained()
		require.Equal(f, stele.QueueStatus{Acked: 7, Removed: 2}, f.counts())
	})
}

func TestBackupHasPostponedTasks(t *testing.T) {
	withNode(t, stele.TopicConfig{Partitions: 2, Retention: sizeLimit}, stele.QueueConfig{DeleteFinished: true}, func(f *fixture, _ *topictest.Cluster) {
		const n = 50
		var chain bytes.Buffer
		var since backup.Cursor
		write := func() {
			summary, err := backup.Write(f.ctx, f.node, &chain, backup.Config{Topics: []string{"tasks"}, Since: since, AcceptLoss: true})
			require.NoError(f, err)
			require.Equal(f, []string{"tasks"}, summary.Topics)
			since = summary.Cursor
		}
		write()
		f.produce(0, numbered(0, n+5)...)
		f.postpone(n, 70*time.Second)
		f.awaitStart(n)
		write()

		require.NoError(f, f.node.DeleteTopic(f.ctx, "tasks"))
		for name, noQueues := range map[string]bool{"Copy": false, "tasks": false, "plain": true} {
			cfg := backup.RestoreConfig{Topics: []string{"tasks"}, Rename: map[string]string{"tasks": name}, NoQueues: noQueues}
			summary, err := backup.Restore(f.ctx, f.node, cfg, bytes.NewReader(chain.Bytes()))
			require.NoError(f, err)
			require.Equal(f, []string{name}, summary.Topics)
		}
		for _, name := range []string{"Copy", "tasks"} {
			var err error
			f.q, err = f.node.OpenQueue(f.ctx, name, "q")
			require.NoError(f, err)
			require.Equal(f, map[int]int{1: 5, 2: n}, f.finish(n+5))
			require.Equal(f, stele.QueueStatus{Acked: n + 5}, f.counts())
		}
	})
}

func TestTheStoreOfPostponedTasksFollowsItsTopic(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		reported := map[string]bool{}
		note := func(t stele.Topic) {
			mu.Lock()
			defer mu.Unlock()
			reported[t.Name] = true
		}
		c := topictest.Start(t, 1, func(cfg *stele.Config) {
			cfg.Tick, cfg.Events = 100*time.Millisecond, stele.Events{TopicCreated: note, TopicDeleted: note}
		})
		f := newFixture(t, c.Node(0), stele.TopicConfig{Retention: sizeLimit}, stele.QueueConfig{DeleteFinished: true})
		f.produce(0, numbered(0, 1)...)
		f.postpone(1, time.Hour)
		f.awaitStart(1)
		store := f.store()

		for c.Len() < 4 {
			c.Add()
		}
		f.ok(f.node.SetReplicas(f.ctx, "tasks", 4))
		for replicas := 1; replicas != 4; time.Sleep(time.Second) {
			described, err := f.node.DescribeTopic(f.ctx, store)
			require.NoError(f, err)
			replicas = len(described.Partitions[0].Replicas)
		}

		require.NoError(f, f.node.DeleteTopic(f.ctx, "tasks"))
		for errOf(f.node.DescribeTopic(f.ctx, store)) == nil {
			time.Sleep(time.Second)
		}
		time.Sleep(5 * time.Second)
		mu.Lock()
		defer mu.Unlock()
		require.Equal(f, map[string]bool{"tasks": true, "dead": true}, reported)
	})
}

// The survivor lacks the second ten tasks, whose offsets are then reused.
func TestPostponedTasksSurviveAForcedRecovery(t *testing.T) {
	testcluster.Run(t, testcluster.Options{NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		f := newFixture(c.T, c.Node(1), stele.TopicConfig{Retention: sizeLimit}, stele.QueueConfig{DeleteFinished: true})
		add := func(from, n int) {
			f.produce(0, numbered(from, n)...)
			f.postpone(n, 100*time.Second)
			f.awaitStart(from + n)
		}
		add(0, 10)
		require.NoError(f, c.Node(0).WaitInSync(f.ctx))
		c.Sleep(time.Second)
		c.Close(0)
		add(10, 10)
		c.Kill(1)
		c.Kill(2)

		c.RecoverAlone(0)
		c.Start(0)
		f.use(c.Node(0))
		require.Equal(f, stele.QueueStatus{Depth: 10, Delayed: 10}, f.counts())
		add(10, 5)
		require.Equal(f, map[int]int{2: 15}, f.finish(15))
		f.receivesNothing(time.Second)
		require.Equal(f, stele.QueueStatus{Acked: 15}, f.counts())
	})
}

func TestAMillionPostponedTasks(t *testing.T) {
	longtest.Skip(t)
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{DeleteFinished: true}, func(f *fixture, _ *topictest.Cluster) {
		const n, step, delay = 1_000_000, 10_000, 2 * postponed.TrimDelay
		var cancel context.CancelFunc
		f.ctx, cancel = context.WithTimeout(f.Context(), time.Hour)
		defer cancel()
		for i := 0; i < n; i += step {
			f.produce(0, numbered(i, step)...)
			f.postpone(step, delay+time.Minute)
		}
		f.produce(0, numbered(n, 1)...)
		require.Equal(f, map[int]int{1: 1}, f.finish(1))
		f.awaitStart(n + 1)
		require.Equal(f, stele.QueueStatus{Depth: n, Delayed: n, Acked: 1}, f.counts())
		require.Equal(f, map[int]int{2: n / 2}, f.finish(n/2))
		time.Sleep(delay) // the store is trimmed meanwhile
		require.Equal(f, map[int]int{2: n / 2}, f.finish(n/2))
		require.Equal(f, stele.QueueStatus{Acked: n + 1}, f.counts())
	})
}
