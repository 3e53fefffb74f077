package kafka

import (
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/stelelog/stele"
)

// offsetOf returns the answer to an OffsetFetch of the group "g" for partition 0 of a topic.
func (f *fixture) offsetOf(node int, topic string) outcome {
	req := &kmsg.OffsetFetchRequest{Version: 7, Group: "g", Topics: []kmsg.OffsetFetchRequestTopic{{Topic: topic, Partitions: []int32{0}}}}
	resp := f.dial(node).do(req).(*kmsg.OffsetFetchResponse)
	require.Zero(f.t, resp.ErrorCode)
	p := resp.Topics[0].Partitions[0]
	return outcome{p.Offset, p.ErrorCode}
}

func TestAGroupThatIsMovedToTheStartHasTheFirstOffset(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		f.Write("t", 0, valuesOf(5, 1)...)
		require.NoError(t, f.Node(0).ResetGroup(f.ctx, "g", "t", stele.FromStart()))
		require.Equal(t, outcome{0, 0}, f.offsetOf(0, "t"))

		// An offset that is gone would make the client reset its position.
		require.NoError(t, f.Node(0).DeleteRecords(f.ctx, stele.TopicPartition{Topic: "t"}, 2))
		require.Equal(t, outcome{2, 0}, f.offsetOf(0, "t"))

		require.NoError(t, f.Node(0).SeekGroup(f.ctx, "g", "t", stele.FromStart()))
		all := f.dial(0).do(&kmsg.OffsetFetchRequest{Version: 7, Group: "g"}).(*kmsg.OffsetFetchResponse)
		require.Len(t, all.Topics, 1, "tools list the offset too")
		require.EqualValues(t, 2, all.Topics[0].Partitions[0].Offset)
	})
}

func TestAGroupThatWasToldNoStartHasNoOffset(t *testing.T) {
	run(t, 1, func(t *testing.T, f *fixture) {
		f.serve(Config{}, 0)
		f.Write("t", 0, valuesOf(5, 1)...)
		require.Equal(t, outcome{-1, 0}, f.offsetOf(0, "t"), "a new group")

		f.OK(f.Node(0).AddPartitions(f.ctx, "t", 2))
		commit := commitRequest("", -1, 0)
		commit.Topics[0].Partitions[0].Partition = 1
		require.Zero(t, f.dial(0).do(commit).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode)
		require.Equal(t, outcome{-1, 0}, f.offsetOf(0, "t"), "a commit in another partition")

		require.NoError(t, f.Node(0).ResetGroup(f.ctx, "g", "t", stele.FromStart()))
		f.dial(0).do(&kmsg.OffsetDeleteRequest{Group: "g", Topics: []kmsg.OffsetDeleteRequestTopic{
			{Topic: "t", Partitions: []kmsg.OffsetDeleteRequestTopicPartition{{}}},
		}})
		require.Equal(t, outcome{-1, 0}, f.offsetOf(0, "t"), "a deleted offset")
	})
}

// withLoneReplica calls test with the topic "lone", which has five records, and only a replica on the node holder.
func withLoneReplica(t *testing.T, test func(f *fixture, holder, other int)) {
	run(t, 3, func(t *testing.T, f *fixture) {
		f.create("lone", stele.TopicConfig{Replicas: 1})
		f.Write("lone", 0, valuesOf(5, 1)...)
		require.NoError(t, f.Node(0).ResetGroup(f.ctx, "g", "lone", stele.FromOffset(3)))

		holder := f.Leader("lone", 0)
		other := (holder + 1) % 3
		f.serve(Config{}, other)
		test(f, holder, other)
	})
}

func TestASeekToTheStartHoldsIfThePartitionDidNotRespond(t *testing.T) {
	withLoneReplica(t, func(f *fixture, holder, other int) {
		f.Kill(holder)
		require.NoError(f, f.Node(other).SeekGroup(f.ctx, "g", "lone", stele.FromStart()))
		require.Equal(f, outcome{offsetWithheld, errUnstableOffsetCommit}, f.offsetOf(other, "lone"))

		f.Restart(holder)
		f.WaitReady()
		require.Equal(f, outcome{0, 0}, f.offsetOf(other, "lone"))

		// The position is no promise of offset 0 to a native consumer.
		require.NoError(f, f.Node(other).DeleteRecords(f.ctx, stele.TopicPartition{Topic: "lone"}, 2))
		c, err := f.Node(other).NewConsumer(f.ctx, stele.ConsumerConfig{Group: "g", Topics: []string{"lone"}})
		require.NoError(f, err)
		defer c.Close(f.ctx)
		records, err := c.Poll(f.ctx)
		require.NoError(f, err)
		require.EqualValues(f, 2, records[0].Offset)
	})
}

func TestACompletePartitionThatIsDownDoesNotFailAnOffsetFetch(t *testing.T) {
	withLoneReplica(t, func(f *fixture, holder, other int) {
		require.NoError(f, f.Node(other).SeekGroup(f.ctx, "g", "lone", stele.FromStart()))
		f.Kill(holder)
		require.Equal(f, outcome{0, 0}, f.offsetOf(other, "lone"))
	})
}
