package queue_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
)

func TestMain(m *testing.M) { testmain.Run(m) }

// A fixture has the topics "tasks" and "dead", and the queue "q" on the first.
type fixture struct {
	feature.Fixture
	ctx  context.Context
	node *stele.Node
	q    *stele.Queue
}

func newFixture(t testing.TB, node *stele.Node, tc stele.TopicConfig, qc stele.QueueConfig) *fixture {
	f := &fixture{Fixture: *feature.On(t, node)}
	f.ctx = f.Ctx
	f.Create("tasks", tc)
	f.Create("dead", stele.TopicConfig{})
	f.ok(node.CreateQueue(f.ctx, "tasks", "q", qc))
	f.use(node)
	return f
}

func withNode(t *testing.T, tc stele.TopicConfig, qc stele.QueueConfig, test func(*fixture, *topictest.Cluster)) {
	virtual.Test(t, func(t *testing.T) {
		c := feature.Start(t, 1).Cluster
		test(newFixture(t, c.Node(0), tc, qc), c)
	})
}

func (f *fixture) ok(_ any, err error) {
	f.Helper()
	require.NoError(f, err)
}

func errOf(_ any, err error) error { return err }

func (f *fixture) use(node *stele.Node) {
	f.Helper()
	q, err := node.OpenQueue(f.ctx, "tasks", "q")
	require.NoError(f, err)
	f.node, f.q = node, q
}

func (f *fixture) produce(partition uint32, records ...stele.Record) {
	f.Helper()
	p, err := f.node.NewProducer(stele.ProducerConfig{})
	require.NoError(f, err)
	f.ok(p.ProduceTo(f.ctx, "tasks", partition, records...))
	require.NoError(f, p.Close(f.ctx))
}

func numbered(from, n int) []stele.Record { return feature.Words(feature.Count(from, n)) }

func (f *fixture) receive(n int) []stele.QueueMessage {
	f.Helper()
	messages, err := f.q.Receive(f.ctx, n)
	require.NoError(f, err)
	require.Len(f, messages, n)
	return messages
}

func (f *fixture) receivesNothing(d time.Duration) {
	f.Helper()
	ctx, cancel := context.WithTimeout(f.ctx, d)
	defer cancel()
	require.ErrorIs(f, errOf(f.q.Receive(ctx, 1)), context.DeadlineExceeded)
}

func (f *fixture) status() stele.QueueStatus {
	f.Helper()
	s, err := f.q.Status(f.ctx)
	require.NoError(f, err)
	return s
}

func (f *fixture) drained() stele.QueueStatus {
	f.Helper()
	for f.status().Depth > 0 {
		time.Sleep(200 * time.Millisecond)
	}
	return f.status()
}

func (f *fixture) reader(topic string, from stele.Start) *stele.Reader {
	r, err := f.node.NewReader(f.ctx, stele.TopicPartition{Topic: topic}, from)
	require.NoError(f, err)
	return r
}

func (f *fixture) deadLetters() (records []stele.Record) {
	end := f.reader("dead", stele.FromEnd()).Offset()
	require.NotZero(f, end)
	for r, err := range f.reader("dead", stele.FromStart()).Records(f.ctx) {
		require.NoError(f, err)
		records = append(records, r.Record)
		if r.Offset+1 == end {
			break
		}
	}
	return records
}

func TestLeaseLifecycle(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{Visibility: time.Second, DeadLetter: "dead", MaxAttempts: 3}, func(f *fixture, _ *topictest.Cluster) {
		record := stele.Record{Key: []byte{}, Headers: []stele.Header{{Key: "h", Value: []byte("v")}}, Timestamp: time.UnixMilli(5)}
		f.produce(0, record)
		first := f.receive(1)[0]
		require.Equal(f, record, first.Record)
		require.NoError(f, f.q.Extend(f.ctx, 3*time.Second, first))
		f.receivesNothing(2900 * time.Millisecond)

		second := f.receive(1)[0]
		require.Equal(f, 2, second.Attempt)
		require.ErrorIs(f, f.q.Ack(f.ctx, first), stele.ErrStaleReceipt)
		require.NoError(f, f.q.Nack(f.ctx, 2*time.Second, second))
		s := f.status()
		require.Equal(f, stele.QueueStatus{Config: s.Config, Depth: 1, Delayed: 1, OldestAge: s.OldestAge}, s)
		require.InDelta(f, 3, s.OldestAge.Seconds(), 0.1)
		f.receivesNothing(1900 * time.Millisecond)

		require.Equal(f, 3, f.receive(1)[0].Attempt)
		require.EqualValues(f, 1, f.drained().DeadLettered)
		require.Regexp(f, `^\[{h v} {stele-first-offset queue/\w+/0/\w+/0/q} {stele-topic tasks} {stele-queue q} {stele-partition 0} {stele-offset 0} `+
			`{stele-attempts 3} {stele-reason exhausted} {stele-error `+queuestate.LapseCause+`}\]$`,
			fmt.Sprintf("%s", f.deadLetters()[0].Headers))
	})
}

func TestRestartKeepsLeasesAndTimers(t *testing.T) {
	withNode(t, stele.TopicConfig{Partitions: 2}, stele.QueueConfig{Visibility: 5 * time.Second, DeadLetter: "dead", MaxAttempts: 1}, func(f *fixture, c *topictest.Cluster) {
		f.produce(0, numbered(0, 1)...)
		text, _ := f.receive(1)[0].Receipt.MarshalText()
		f.produce(1, numbered(1, 1)...)
		f.receive(1)
		require.NoError(f, f.node.Close(f.ctx))
		c.Restart(0)
		f.use(c.Node(0))
		var m stele.QueueMessage
		require.NoError(f, m.Receipt.UnmarshalText(text))
		require.NoError(f, f.q.Ack(f.ctx, m))

		require.NoError(f, f.node.Close(f.ctx))
		c.Restart(0)
		f.node = c.Node(0)
		time.Sleep(15 * time.Second) // no request starts a server
		require.Equal(f, "1", string(f.deadLetters()[0].Value))
	})
}

func TestRunRetriesAndExtends(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{Visibility: time.Second}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, numbered(0, 8)...)
		var workers sync.WaitGroup
		for range 10 {
			workers.Go(func() {
				assert.ErrorIs(f, f.q.Run(f.ctx, func(ctx context.Context, m stele.QueueMessage) error {
					switch m.Attempt {
					case 1:
						panic("bug")
					case 2:
						return errors.New("failure")
					}
					assert.Equal(f, 3, m.Attempt)
					time.Sleep(4 * time.Second)
					return ctx.Err()
				}), stele.ErrClosed)
			})
		}
		time.Sleep(4 * time.Second)
		assert.EqualValues(f, 8, f.status().Leased, "one partition feeds eight workers")
		assert.EqualValues(f, 8, f.drained().Acked)
		require.NoError(f, f.node.Close(f.ctx))
		workers.Wait()
	})
}

func TestHandlerContextEnds(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, numbered(0, 1)...)
		var causes []error
		require.ErrorIs(f, f.q.Run(f.ctx, func(ctx context.Context, _ stele.QueueMessage) error {
			if len(causes) == 0 {
				assert.NoError(f, f.q.Replay(f.ctx, stele.FromStart()))
			} else {
				assert.NoError(f, f.node.Close(f.ctx))
			}
			<-ctx.Done()
			causes = append(causes, context.Cause(ctx))
			return nil
		}), stele.ErrClosed)
		require.ErrorIs(f, causes[0], stele.ErrStaleReceipt)
		require.NoError(f, f.ctx.Err(), "closing the node ended the second context")
	})
}

func TestStoppingAWorkerCostsNoAttempt(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, numbered(0, 2)...)
		for _, result := range []error{nil, context.Canceled} {
			ctx, cancel := context.WithCancel(f.ctx)
			require.ErrorIs(f, f.q.Run(ctx, func(context.Context, stele.QueueMessage) error { cancel(); return result }), context.Canceled)
		}
		m := f.receive(1)[0]
		require.Equal(f, []any{"1", 1}, []any{string(m.Value), m.Attempt})
	})
}

func TestReplayAndAddedPartitions(t *testing.T) {
	withNode(t, stele.TopicConfig{Partitions: 2}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(1, numbered(0, 2)...)
		time.Sleep(time.Second)
		middle := time.Now().Add(-time.Second / 2)
		f.produce(1, numbered(2, 2)...)
		old := f.receive(4)
		require.NoError(f, f.q.Ack(f.ctx, old[:3]...))
		require.NoError(f, f.q.Replay(f.ctx, stele.FromTime(middle)))
		again := f.receive(2)
		require.Equal(f, []any{"2", 1}, []any{string(again[0].Value), again[1].Attempt})
		require.ErrorIs(f, f.q.Ack(f.ctx, old[3], again[0]), stele.ErrStaleReceipt)
		require.EqualValues(f, 1, f.status().Depth)
		require.NoError(f, f.q.Replay(f.ctx, stele.FromEnd()))
		require.Zero(f, f.status().Depth)

		tasks, err := f.node.DescribeTopic(f.ctx, "tasks")
		require.NoError(f, err)
		f.ok(f.node.Internals().Meta.AddPartitions(f.ctx, tasks.Incarnation, 3))
		f.produce(2, numbered(4, 1)...)
		require.EqualValues(f, 2, f.receive(1)[0].Partition)
	})
}

func TestRetention(t *testing.T) {
	withNode(t, stele.TopicConfig{Retention: stele.Retention{Age: time.Second}}, stele.QueueConfig{}, func(f *fixture, c *topictest.Cluster) {
		start := func() stele.Offset {
			time.Sleep(15 * time.Second)
			return f.reader("tasks", stele.FromStart()).Offset()
		}
		f.produce(0, numbered(0, 3)...)
		require.NoError(f, f.q.Ack(f.ctx, f.receive(1)...))
		require.NoError(f, f.node.Close(f.ctx))
		c.Restart(0)
		f.node = c.Node(0)
		require.EqualValues(f, 1, start(), "age spares unsettled records")

		f.use(f.node)
		f.ok(f.node.SetRetention(f.ctx, "tasks", stele.Retention{Age: time.Second, Bytes: 1 << 20}))
		for range 5 {
			f.produce(0, stele.Record{Value: make([]byte, 700<<10)})
		}
		first := start()
		require.Greater(f, first, stele.Offset(3))
		require.EqualValues(f, first-1, f.status().Removed)
		require.Equal(f, first, f.receive(1)[0].Offset)
		require.NoError(f, f.node.DeleteQueue(f.ctx, "tasks", "q"))
		require.EqualValues(f, 8, start())
	})
}

func TestDeadLettersWaitForTheirTopic(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{DeadLetter: "dead"}, func(f *fixture, _ *topictest.Cluster) {
		require.NoError(f, f.node.DeleteTopic(f.ctx, "dead"))
		large := bytes.Repeat([]byte{1}, longtest.Pick(1<<20, 16<<20))
		f.produce(0, append(numbered(0, 1), stele.Record{Value: large})...)
		require.NoError(f, f.q.Reject(f.ctx, f.receive(2)...))
		time.Sleep(time.Second)
		require.EqualValues(f, 2, f.status().Failed)
		f.ok(f.node.CreateTopic(f.ctx, "dead", stele.TopicConfig{}))
		f.drained()
		require.True(f, bytes.Equal(large, f.deadLetters()[1].Value))
	})
}

func TestDeletion(t *testing.T) {
	withNode(t, stele.TopicConfig{Partitions: 2}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
		interrupts := func(want error, remove func() error) {
			done := make(chan error, 1)
			go func() { done <- errOf(f.q.Receive(f.ctx, 1)) }()
			synctest.Wait()
			require.NoError(f, remove())
			require.ErrorIs(f, <-done, want)
		}
		f.produce(1, numbered(0, 1)...)
		held := f.receive(1)
		interrupts(stele.ErrTopicDeleted, func() error { return f.node.DeleteTopic(f.ctx, "tasks", stele.WithGrace(time.Hour)) })
		f.ok(f.node.UndeleteTopic(f.ctx, "tasks"))
		require.NoError(f, f.q.Ack(f.ctx, held...))

		interrupts(stele.ErrQueueNotFound, func() error { return f.node.DeleteQueue(f.ctx, "tasks", "q") })
		f.ok(f.node.CreateQueue(f.ctx, "tasks", "q", stele.QueueConfig{Start: stele.FromEnd()}))
		require.ErrorIs(f, errOf(f.q.Status(f.ctx)), stele.ErrQueueNotFound)
		f.use(f.node)
		interrupts(stele.ErrTopicDeleted, func() error { return f.node.DeleteTopic(f.ctx, "tasks") })
		f.ok(f.node.CreateTopic(f.ctx, "tasks", stele.TopicConfig{}))
		require.ErrorIs(f, errOf(f.node.OpenQueue(f.ctx, "tasks", "q")), stele.ErrQueueNotFound)
	})
}

func TestBadInput(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
		create := func(topic, name string, cfg stele.QueueConfig) error {
			return errOf(f.node.CreateQueue(f.ctx, topic, name, cfg))
		}
		f.ok(f.node.CreateTopic(f.ctx, "table", stele.TopicConfig{Compact: true}))
		f.produce(0, numbered(0, 1)...)
		m := f.receive(1)[0]
		for i, err := range []error{
			create("tasks", "", stele.QueueConfig{}),
			create("tasks", "a/b", stele.QueueConfig{}),
			create("+coord", "x", stele.QueueConfig{}),
			create("table", "x", stele.QueueConfig{}),
			create("tasks", "x", stele.QueueConfig{Visibility: 30}),
			create("tasks", "x", stele.QueueConfig{MaxAttempts: 3}),
			create("tasks", "x", stele.QueueConfig{DeadLetter: "dead", MaxAttempts: -1}),
			create("tasks", "x", stele.QueueConfig{DeadLetter: "tasks"}),
			create("tasks", "x", stele.QueueConfig{DeadLetter: "table"}),
			errOf(f.q.Receive(f.ctx, 0)),
			errOf(f.q.Receive(f.ctx, 4097)),
			f.q.Ack(f.ctx, m, stele.QueueMessage{}),
			f.q.Nack(f.ctx, 8*24*time.Hour, m),
			f.q.Snooze(f.ctx, 8*24*time.Hour, m),
			f.q.Extend(f.ctx, 0, m),
			f.q.Reject(f.ctx, m),
			f.q.Run(f.ctx, nil),
			m.Receipt.UnmarshalText([]byte("AQ")),
		} {
			require.ErrorAs(f, err, new(*stele.InvalidError), "case %d", i)
		}
		require.ErrorIs(f, create("missing", "x", stele.QueueConfig{}), stele.ErrTopicNotFound)
		require.ErrorIs(f, create("tasks", "x", stele.QueueConfig{DeadLetter: "missing"}), stele.ErrTopicNotFound)
		require.ErrorIs(f, create("tasks", "q", stele.QueueConfig{Visibility: time.Hour}), stele.ErrQueueExists)
		require.ErrorAs(f, f.q.Replay(f.ctx, stele.FromOffset(9)), new(*stele.OutOfRangeError))
		require.NoError(f, create("tasks", "q", stele.QueueConfig{Start: stele.FromEnd()}))
		names, err := f.node.ListQueues(f.ctx, "tasks")
		require.NoError(f, err)
		require.Equal(f, []string{"q"}, names)
		for i := range 63 {
			require.NoError(f, create("tasks", fmt.Sprint(i), stele.QueueConfig{}))
		}
		require.ErrorIs(f, create("tasks", "x", stele.QueueConfig{}), stele.ErrTooManyQueues)
		require.ErrorIs(f, errOf(f.node.OpenQueue(f.ctx, "tasks", "x")), stele.ErrQueueNotFound)
		require.NoError(f, f.q.Ack(f.ctx, m))

		before := f.status()
		require.ErrorIs(f, f.q.Ack(f.ctx, m), stele.ErrStaleReceipt)
		require.ErrorIs(f, f.q.Nack(f.ctx, 0, m), stele.ErrStaleReceipt)
		require.ErrorIs(f, f.q.Extend(f.ctx, time.Second, m), stele.ErrStaleReceipt)
		require.Equal(f, before, f.status())
	})
}

func TestIdleWorkersWriteNothing(t *testing.T) {
	withNode(t, stele.TopicConfig{Partitions: 2}, stele.QueueConfig{}, func(f *fixture, _ *topictest.Cluster) {
		before := f.logBytes()
		f.receivesNothing(15 * time.Second)
		require.Equal(f, before, f.logBytes())
	})
}

func (f *fixture) logBytes() (n int64) {
	for _, p := range f.node.Status().Partitions {
		if p.Topic == "tasks" {
			n += p.LogBytes
		}
	}
	return n
}
