package queue_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/topictest"
)

func TestForcedRecovery(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		c.StartAll()
		f := newFixture(c.T, c.Node(1), stele.TopicConfig{Partitions: 2}, stele.QueueConfig{DeadLetter: "dead"})
		f.produce(1, numbered(0, 2)...)
		require.NoError(f, f.q.Reject(f.ctx, f.receive(2)...))
		f.drained()
		c.Sleep(time.Second)
		tasks, err := f.node.DescribeTopic(f.ctx, "tasks")
		require.NoError(f, err)
		c.Close(0)
		f.produce(1, numbered(2, 3)...)
		lost := f.receive(3)
		f.ok(f.node.Internals().Meta.AddPartitions(f.ctx, tasks.Incarnation, 3))
		c.Kill(1)
		c.Kill(2)

		c.RecoverAlone(0)
		c.Start(0)
		f.use(c.Node(0))
		f.produce(1, numbered(10, 4)...)
		fresh := f.receive(4)
		require.Equal(f, lost[0].Offset, fresh[0].Offset)
		require.ErrorIs(f, f.q.Ack(f.ctx, lost...), stele.ErrStaleReceipt)
		require.NoError(f, f.q.Reject(f.ctx, fresh...))
		f.drained()
		require.Len(f, f.deadLetters(), 6)

		for stored, want := range map[ext.Mark]stele.Offset{{Offset: 1}: 1, {Offset: 5}: 2, {Offset: 99}: 2, {Epoch: 1, Offset: 5}: 5} {
			got, err := f.node.Internals().Topics.Internals().Resume(f.ctx, ext.Partition{Incarnation: tasks.Incarnation, Index: 1}, stored)
			require.NoError(f, err)
			require.Equal(f, ext.Mark{Epoch: 1, Offset: want}, got)
		}

		f.ok(f.node.SetReplicas(f.ctx, "tasks", 1))
		f.rejectInAddedPartition()
		resume := func(partition uint32, offset stele.Offset) ext.Mark {
			m, err := f.node.Internals().Topics.Internals().Resume(f.ctx, ext.Partition{Incarnation: tasks.Incarnation, Index: partition}, ext.Mark{Offset: offset})
			require.NoError(f, err)
			return m
		}
		assert.Equal(f, ext.Mark{Epoch: 1}, resume(2, 1), "a partition that was added again")

		f.ok(f.node.SetRetention(f.ctx, "tasks", stele.Retention{Age: time.Second}))

		// The end of the old epoch outlasts its records.
		c.Sleep(2 * time.Minute)
		_, err = f.node.NewReader(f.ctx, stele.TopicPartition{Topic: "tasks", Partition: 1}, stele.FromOffset(2))
		require.ErrorAs(f, err, new(*stele.OutOfRangeError))
		require.EqualValues(f, 2, resume(1, 99).Offset)
	})
}

func (f *fixture) rejectInAddedPartition() {
	f.Helper()
	f.ok(f.node.AddPartitions(f.ctx, "tasks", 3))
	f.produce(2, numbered(20, 1)...)
	require.NoError(f, f.q.Reject(f.ctx, f.receive(1)...))
}

func TestLeasesMoveWithTheirPartition(t *testing.T) {
	withNode(t, stele.TopicConfig{Partitions: 2, Replicas: 1}, stele.QueueConfig{Visibility: time.Hour}, func(f *fixture, c *topictest.Cluster) {
		f.produce(0, numbered(0, 2)...)
		f.produce(1, numbered(2, 2)...)
		held := append(f.receive(2), f.receive(2)...)
		f.use(c.Node(c.Add()))
		for c.Leader("tasks", 0)+c.Leader("tasks", 1) == 0 {
			require.NoError(f, f.ctx.Err())
			time.Sleep(time.Second)
		}
		require.NoError(f, f.q.Ack(f.ctx, held...))
		require.Zero(f, f.status().Depth)
	})
}

func TestLogOfCommandsIsTrimmed(t *testing.T) {
	withNode(t, stele.TopicConfig{}, stele.QueueConfig{}, func(f *fixture, c *topictest.Cluster) {
		tasks, err := f.node.DescribeTopic(f.ctx, "tasks")
		require.NoError(f, err)
		host := f.node.Internals().Topics.Internals()
		host.Serve(ext.Relay, func(l ext.Leader) ext.Server { return proposer{l} })
		for range 8 {
			_, err := host.Call(f.ctx, ext.Request{To: ext.Partition{Incarnation: tasks.Incarnation}, Feature: ext.Relay, Body: make([]byte, 600<<10)})
			require.ErrorContains(f, err, "malformed")
		}
		time.Sleep(5 * time.Second)
		require.Less(f, f.logBytes(), int64(3<<20))
		c.Restart(0)
		f.use(c.Node(0))
	})
}

// A proposer commits each request as a command.
type proposer struct{ ext.Leader }

func (proposer) Run(context.Context) {}

func (p proposer) Handle(ctx context.Context, request []byte) ([]byte, error) {
	return nil, errOf(p.Propose(ctx, request))
}

func TestFullDiskDrains(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
		c.StartAll()
		f := newFixture(c.T, c.Node(0), stele.TopicConfig{}, stele.QueueConfig{})
		f.produce(0, numbered(0, 3)...)
		usage, err := c.Member(0).FS.GetDiskUsage("")
		require.NoError(f, err)
		c.Member(0).FS.SetSize(int64(usage.UsedBytes) + 64<<20)
		c.Eventually(func() bool { return f.node.Status().Disk.Full }, "the disk is full")
		require.NoError(f, f.q.Ack(f.ctx, f.receive(3)...))
	})
}
