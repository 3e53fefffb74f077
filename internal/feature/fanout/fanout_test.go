package fanout_test

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/topictest"
)

func TestAttachAndDetach(t *testing.T) {
	withCluster(t, 1, stele.TopicConfig{Partitions: 2}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(1, "before")
		f.attach("child", 0)
		f.produce(1, "a", "b")
		f.attach("child", 0)
		require.Equal(f, []string{"a", "b"}, f.copied("child", 1))
		require.Equal(f, []stele.Attachment{{Parent: "parent", Child: "child", Epoch: 1,
			Partitions: []stele.AttachmentPartition{{}, {Anchor: 1, Next: 3, End: 3}}}}, f.list("parent"))
		require.NoError(f, f.write("child", 1, stele.Record{Value: []byte("direct")}))

		require.NoError(f, f.node.Detach(f.ctx, "parent", "child"))
		require.ErrorIs(f, f.node.Detach(f.ctx, "parent", "child"), stele.ErrNotAttached)
		require.Empty(f, f.list("parent"))
		f.produce(1, "between")
		f.attach("child", 0)
		f.produce(1, "c")
		require.Equal(f, []string{"a", "b", "direct", "c"}, f.copied("child", 1))
		require.Equal(f, 3, f.metric("copied_total"))

		logBytes := func() (n int64) {
			time.Sleep(5 * time.Second)
			for _, p := range f.node.Status().Partitions {
				n += p.LogBytes
			}
			return n
		}
		settled := logBytes()
		require.Equal(f, settled, logBytes(), "an idle attachment writes nothing")
	})
}

func TestRefusals(t *testing.T) {
	withCluster(t, 1, stele.TopicConfig{}, func(f *fixture, _ *topictest.Cluster) {
		f.Create("other", stele.TopicConfig{})
		f.attach("child", time.Hour)
		before := f.list("parent")
		for pair, want := range map[[2]string]error{
			{"parent", "parent"}: stele.ErrAttachCycle, {"child", "parent"}: stele.ErrAttachCycle,
			{"parent", "absent"}: stele.ErrTopicNotFound, {"absent", "child"}: stele.ErrTopicNotFound,
			{"other", "child"}: stele.ErrAttachConflict,
		} {
			err := f.node.Attach(f.ctx, pair[0], pair[1], stele.AttachConfig{})
			require.ErrorIs(f, err, want)
			require.Equal(f, stele.OutcomeRefused, stele.OutcomeOf(err))
		}
		require.ErrorAs(f, f.node.Attach(f.ctx, "parent", "child", stele.AttachConfig{Delay: -1}), new(*stele.InvalidError))
		require.ErrorIs(f, f.node.Detach(f.ctx, "child", "parent"), stele.ErrNotAttached)
		require.ErrorIs(f, f.node.Detach(f.ctx, "parent", "parent"), stele.ErrNotAttached)
		require.ErrorIs(f, f.write("child", 0, stele.Record{}), stele.ErrDelayedTopic)
		_, err := f.node.CreateQueue(f.ctx, "parent", "q", stele.QueueConfig{DeadLetter: "child"})
		require.ErrorIs(f, err, stele.ErrDelayedTopic)
		require.Equal(f, before, f.list("parent"))

		require.NoError(f, f.node.Detach(f.ctx, "parent", "child"))
		require.NoError(f, f.write("child", 0, stele.Record{}))
	})
}

// The small limit makes the sender resume in the middle of the parent's batches.
func TestRecordsAreUnchanged(t *testing.T) {
	withCluster(t, 1, stele.TopicConfig{MaxBatchBytes: 1 << 10}, func(f *fixture, _ *topictest.Cluster) {
		f.attach("child", time.Second)
		for i := range 20 {
			require.NoError(f, f.write("parent", 0, stele.Record{}, stele.Record{Key: []byte{}, Value: bytes.Repeat([]byte{byte(i)}, 20*i)},
				stele.Record{Timestamp: time.UnixMilli(int64(i)), Headers: []stele.Header{{Key: "h"}, {Key: "h", Value: []byte("v")}}}))
		}
		dump := func(topic string) (all []string) {
			f.each(topic, 0, func(r stele.Record) { all = append(all, fmt.Sprintf("%#v", r)) })
			return all
		}
		require.Len(f, f.copied("child", 0), 60)
		require.Equal(f, dump("parent"), dump("child"))
	})
}

func TestLargestRecord(t *testing.T) {
	longtest.Skip(t)
	withCluster(t, 1, stele.TopicConfig{}, func(f *fixture, _ *topictest.Cluster) {
		f.attach("child", 0)
		value := strings.Repeat("x", topic.MaxRecordSize-1)
		f.produce(0, "a", value, "b")
		require.True(f, strings.Join(f.copied("child", 0), "") == "a"+value+"b")
	})
}

func TestAddedPartitionsStartAtZero(t *testing.T) {
	withCluster(t, 1, stele.TopicConfig{}, func(f *fixture, _ *topictest.Cluster) {
		f.attach("child", time.Second)
		f.ok(f.node.AddPartitions(f.ctx, "parent", 2))
		f.produce(1, "a")
		require.ErrorIs(f, f.node.DeleteRecords(f.ctx, stele.TopicPartition{Topic: "parent", Partition: 1}, 1), stele.ErrRecordsHeld)
		require.Equal(f, []string{"a"}, f.copied("child", 1))

		// The caller stops after changing the metadata, so no request reaches the partition.
		f.ok(f.node.Internals().Meta.AddPartitions(f.ctx, f.describe("parent").Incarnation, 3))
		f.produce(2, "b")
		f.until(func() bool { return len(f.values("child", 2)) == 1 })
	})
}

func TestRetentionAgeWaitsForChildren(t *testing.T) {
	withCluster(t, 1, stele.TopicConfig{Retention: stele.Retention{Age: time.Second}}, func(f *fixture, c *topictest.Cluster) {
		f.attach("child", 20*time.Second)
		f.produce(0, "a", "b")
		require.Equal(f, 2, f.metric("lag"))
		c.Restart(0)
		f.node = c.Node(0)
		f.until(func() bool { return len(f.values("parent", 0)) == 0 })
		require.Equal(f, []string{"a", "b"}, f.values("child", 0))
	})
}

func TestRetentionBytesReportsLoss(t *testing.T) {
	withCluster(t, 1, stele.TopicConfig{Retention: stele.Retention{Bytes: 1}}, func(f *fixture, _ *topictest.Cluster) {
		f.attach("child", 40*time.Second)
		for range 3 {
			f.produce(0, strings.Repeat("x", 600<<10))
		}
		f.produce(0, "last")
		lost := 4 - len(f.copied("child", 0))
		require.Contains(f, []int{1, 2, 3}, lost)
		require.EqualValues(f, lost, f.list("child")[0].Lost)
		require.Equal(f, lost, f.metric("lost_total"))
	})
}

func TestCompactionWaitsForChildren(t *testing.T) {
	withCluster(t, 1, stele.TopicConfig{Compact: true}, func(f *fixture, _ *topictest.Cluster) {
		f.produce(0, "old", "older")
		f.attach("child", 10*time.Second)
		f.produce(0, "a", "b", "c")
		require.ErrorIs(f, f.node.CompactTopic(f.ctx, "parent"), stele.ErrRecordsHeld)
		require.Equal(f, []string{"a", "b", "c"}, f.copied("child", 0))
		for _, name := range []string{"parent", "child"} {
			f.until(func() bool { return f.node.CompactTopic(f.ctx, name) == nil && len(f.values(name, 0)) == 1 })
		}
		f.produce(0, "d")
		require.Equal(f, []string{"c", "d"}, f.copied("child", 0))
	})
}

func TestRecreatedTopicsAreNotAttached(t *testing.T) {
	withCluster(t, 1, stele.TopicConfig{}, func(f *fixture, _ *topictest.Cluster) {
		recreate := func(name string) {
			f.attach("child", 30*time.Second)
			f.produce(0, "a")
			require.NoError(f, f.node.DeleteTopic(f.ctx, name))
			f.ok(f.node.CreateTopic(f.ctx, name, stele.TopicConfig{}))
			require.Empty(f, append(f.list("parent"), f.list("child")...))
		}
		recreate("child")
		f.until(func() bool { return f.node.DeleteRecords(f.ctx, stele.TopicPartition{Topic: "parent"}, 1) == nil })
		recreate("parent")
		f.until(func() bool { return f.metric("lost_total") == 1 })
		f.attach("child", 0)
		f.produce(0, "new")
		require.Equal(f, []string{"new"}, f.copied("child", 0))
	})
}

func TestUndeleteResumes(t *testing.T) {
	withCluster(t, 1, stele.TopicConfig{}, func(f *fixture, _ *topictest.Cluster) {
		f.attach("child", time.Second)
		for i, name := range []string{"child", "parent"} {
			f.produce(0, name)
			require.NoError(f, f.node.DeleteTopic(f.ctx, name, stele.WithGrace(time.Hour)))
			time.Sleep(3 * time.Second)
			f.ok(f.node.UndeleteTopic(f.ctx, name))
			f.until(func() bool { return len(f.values("child", 0)) > i })
		}
		require.Equal(f, []string{"child", "parent"}, f.copied("child", 0))
	})
}
