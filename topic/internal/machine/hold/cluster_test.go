package hold_test

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/topictest"
)

// A client uses partition 0 of topics through one node.
type client struct {
	*testing.T
	node *stele.Node
}

func (c client) ok(_ any, err error) {
	c.Helper()
	require.NoError(c, err)
}

func (c client) write(topic string, records ...stele.Record) {
	c.Helper()
	p, err := c.node.NewProducer(stele.ProducerConfig{})
	require.NoError(c, err)
	c.ok(p.ProduceTo(c.Context(), topic, 0, records...))
	require.NoError(c, p.Close(c.Context()))
}

// distinct returns n records of about 40 bytes with different keys.
func distinct(from, n int) (records []stele.Record) {
	for i := range n {
		records = append(records, stele.Record{Key: fmt.Append(nil, from+i), Value: fmt.Appendf(nil, "%32d", from+i)})
	}
	return records
}

func (c client) keys(topic string) (keys []string) {
	c.Helper()
	r, err := c.node.NewTopicReader(c.Context(), stele.TopicReaderConfig{Topics: []string{topic}, StopAtEnd: true})
	require.NoError(c, err)
	defer r.Close()
	for record, err := range r.Records(c.Context()) {
		require.NoError(c, err)
		keys = append(keys, string(record.Key))
	}
	return keys
}

func (c client) status(topic string) stele.PartitionStatus {
	all := c.node.Status().Partitions
	return all[slices.IndexFunc(all, func(p stele.PartitionStatus) bool { return p.Topic == topic })]
}

func (c client) attach(child string, delay time.Duration) {
	c.Helper()
	c.ok(c.node.CreateTopic(c.Context(), child, stele.TopicConfig{}))
	require.NoError(c, c.node.Attach(c.Context(), "parent", child, stele.AttachConfig{Delay: delay}))
}

func TestQueueEntriesEvictNoRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		scale := longtest.Pick(1, 8)
		jobs, limit := 750*scale, int64(64<<10*scale)
		c := client{t, topictest.Start(t, 1, func(c *stele.Config) { c.SegmentBytes = limit / 16 }).Node(0)}
		c.ok(c.node.CreateTopic(t.Context(), "jobs", stele.TopicConfig{Retention: stele.Retention{Bytes: limit}}))
		q, err := c.node.CreateQueue(t.Context(), "jobs", "work", stele.QueueConfig{})
		require.NoError(t, err)
		for records := range slices.Chunk(distinct(0, jobs), 50) {
			c.write("jobs", records...)
		}
		for i := range jobs {
			messages, err := q.Receive(t.Context(), 1)
			require.NoError(t, err)
			require.EqualValues(t, i, messages[0].Offset)
			time.Sleep(50 * time.Millisecond)
			require.NoError(t, q.Ack(t.Context(), messages...))
		}
		time.Sleep(15 * time.Second)
		require.Greater(t, c.status("jobs").LogBytes, 2*limit)
		require.Zero(t, c.status("jobs").Start)

		for records := range slices.Chunk(distinct(0, 3*jobs), 50) {
			c.write("jobs", records...)
		}
		time.Sleep(15 * time.Second)
		require.Greater(t, c.status("jobs").Start, stele.Offset(jobs), "records still evict records")
		require.Less(t, c.status("jobs").LogBytes, limit*5/4)
	})
}

func TestCompactTopicOfParent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := client{t, topictest.Start(t, 1).Node(0)}
		c.ok(c.node.CreateTopic(t.Context(), "parent", stele.TopicConfig{Compact: true}))
		erase := func(key string) error {
			c.write("parent", stele.Record{Key: []byte(key), Value: []byte("secret")}, stele.Record{Key: []byte(key)})
			return c.node.CompactTopic(t.Context(), "parent")
		}
		c.attach("prompt", 0)
		require.NoError(t, erase("a"))
		require.Equal(t, []string{"a"}, c.keys("parent"))
		require.Equal(t, []string{"a", "a"}, c.keys("prompt"))

		c.attach("late", time.Minute)
		err := erase("b")
		require.ErrorIs(t, err, stele.ErrRecordsHeld)
		require.ErrorContains(t, err, `child topic "late" holds partition 0 from offset 2`)
		require.Equal(t, stele.OutcomeRetry, stele.OutcomeOf(err))
		time.Sleep(time.Minute)
		require.NoError(t, c.node.CompactTopic(t.Context(), "parent"))
		require.Equal(t, []string{"a", "b"}, c.keys("parent"))
		require.Equal(t, []string{"b", "b"}, c.keys("late"))
	})
}

// The log that shows where the recovery happened is removed while a child and a group are
// stopped.
func TestPositionsSurviveForcedRecovery(t *testing.T) {
	for name, cfg := range map[string]stele.TopicConfig{
		"compaction": {Compact: true}, "retention": {}, "both": {Compact: true, Retention: stele.Retention{Age: time.Hour}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				recovering := false
				cluster := topictest.Start(t, 3, func(c *stele.Config) {
					if c.SegmentBytes, c.Tick = 4<<10, 100*time.Millisecond; recovering {
						testcluster.RecoverDir(t, *c)
					}
				})
				c, ctx := client{t, cluster.Node(0)}, t.Context()
				c.ok(c.node.CreateTopic(ctx, "parent", cfg))
				c.attach("child", 0)
				c.write("parent", distinct(0, 50)...)
				require.NoError(t, c.node.ResetGroup(ctx, "g", "parent", stele.FromEnd()))
				time.Sleep(2 * time.Second)
				require.NoError(t, c.node.DeleteTopic(ctx, "child", stele.WithGrace(time.Hour)))

				time.Sleep(time.Second)
				for i := range 3 {
					cluster.Kill(i)
				}
				recovering = true
				cluster.Restart(0)
				cluster.WaitReady()
				c.node = cluster.Node(0)
				if cfg.Compact {
					require.NoError(t, c.node.CompactTopic(ctx, "parent"))
				}
				if !cfg.Compact || !cfg.Retention.IsZero() {
					require.NoError(t, c.node.DeleteRecords(ctx, stele.TopicPartition{Topic: "parent"}, 50))
					time.Sleep(15 * time.Second)
					require.Less(t, c.status("parent").LogBytes, int64(1000))
				}
				c.write("parent", distinct(50, 10)...)
				c.ok(c.node.UndeleteTopic(ctx, "child"))
				time.Sleep(10 * time.Second)
				require.Len(t, c.keys("child"), 60)
				attachments, err := c.node.ListAttachments(ctx, "child")
				require.NoError(t, err)
				require.Zero(t, attachments[0].Lost)
				group, err := c.node.DescribeGroup(ctx, "g")
				require.NoError(t, err)
				require.EqualValues(t, 50, group.Partitions[0].Offset)
			})
		})
	}
}

func TestIdleHoldReadsNothing(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 1, NoMetadataHashes: true}, func(cluster *testcluster.Cluster) {
		cluster.StartAll()
		c, ctx := client{cluster.T, cluster.Node(0)}, cluster.T.Context()
		c.ok(c.node.CreateTopic(ctx, "jobs", stele.TopicConfig{Retention: stele.Retention{Age: 10 * time.Second}}))
		c.write("jobs", distinct(0, 5)...)
		c.ok(c.node.CreateQueue(ctx, "jobs", "work", stele.QueueConfig{Start: stele.FromEnd()}))
		for records := range slices.Chunk(distinct(0, 1000), 100) {
			c.write("jobs", records...)
		}
		cluster.Close(0) // so that the log is on disk
		cluster.StartAll()
		c.node = cluster.Node(0)
		time.Sleep(30 * time.Second)
		status := c.status("jobs")
		require.Equal(c, []any{`queue "work"`, stele.Offset(5), stele.Offset(5)}, []any{status.HeldBy, status.HeldFrom, status.Start})

		read := func() int64 { return cluster.Member(0).FS.Counts("/" + testcluster.Dir + "/topics").BytesRead }
		before := read()
		require.NotZero(c, before)
		time.Sleep(20 * time.Second)
		require.Equal(c, before, read())
	})
}
