package hold_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
)

func TestMain(m *testing.M) { testmain.Run(m) }

// A client uses partition 0 of topics through one node.
type client struct{ *feature.Fixture }

// distinct returns n records of about 40 bytes with different keys.
func distinct(from, n int) (records []stele.Record) {
	for i := range n {
		records = append(records, stele.Record{Key: fmt.Append(nil, from+i), Value: fmt.Appendf(nil, "%32d", from+i)})
	}
	return records
}

func (c client) keys(topic string) (keys []string) {
	c.Helper()
	for _, r := range c.Read(topic) {
		keys = append(keys, string(r.Key))
	}
	return keys
}

func (c client) attach(child string, delay time.Duration) {
	c.Helper()
	c.OK(c.Current().CreateTopic(c.Context(), child, stele.TopicConfig{}))
	require.NoError(c, c.Current().Attach(c.Context(), "parent", child, stele.AttachConfig{Delay: delay}))
}

func TestQueueEntriesEvictNoRecords(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		scale := longtest.Pick(1, 8)
		jobs, limit := 750*scale, int64(64<<10*scale)
		c := client{feature.Start(t, 1, func(c *stele.Config) { c.SegmentBytes = limit / 16 })}
		c.OK(c.Current().CreateTopic(t.Context(), "jobs", stele.TopicConfig{Retention: stele.Retention{Bytes: limit}}))
		q, err := c.Current().CreateQueue(t.Context(), "jobs", "work", stele.QueueConfig{})
		require.NoError(t, err)
		for records := range slices.Chunk(distinct(0, jobs), 50) {
			c.Write("jobs", 0, records...)
		}
		for i := range jobs {
			messages, err := q.Receive(t.Context(), 1)
			require.NoError(t, err)
			require.EqualValues(t, i, messages[0].Offset)
			time.Sleep(50 * time.Millisecond)
			require.NoError(t, q.Ack(t.Context(), messages...))
		}
		time.Sleep(15 * time.Second)
		require.Greater(t, c.Replica("jobs").LogBytes, 2*limit)
		require.Zero(t, c.Replica("jobs").Start)

		for records := range slices.Chunk(distinct(0, 3*jobs), 50) {
			c.Write("jobs", 0, records...)
		}
		time.Sleep(15 * time.Second)
		require.Greater(t, c.Replica("jobs").Start, stele.Offset(jobs), "records still evict records")
		require.Less(t, c.Replica("jobs").LogBytes, limit*5/4)
	})
}

func TestCompactTopicOfParent(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		c := client{feature.Start(t, 1)}
		c.OK(c.Current().CreateTopic(t.Context(), "parent", stele.TopicConfig{Compact: true}))
		erase := func(key string) error {
			c.Write("parent", 0, stele.Record{Key: []byte(key), Value: []byte("secret")}, stele.Record{Key: []byte(key)})
			return c.Current().CompactTopic(t.Context(), "parent")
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
		require.NoError(t, c.Current().CompactTopic(t.Context(), "parent"))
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
			virtual.Test(t, func(t *testing.T) {
				recovering := false
				cluster := topictest.Start(t, 3, func(c *stele.Config) {
					c.SegmentBytes, c.Tick = 4<<10, 100*time.Millisecond
					if recovering {
						testcluster.RecoverDir(t, *c)
					}
				})
				c, ctx := client{feature.On(t, cluster.Node(0))}, t.Context()
				c.OK(c.Current().CreateTopic(ctx, "parent", cfg))
				c.attach("child", 0)
				c.Write("parent", 0, distinct(0, 50)...)
				require.NoError(t, c.Current().ResetGroup(ctx, "g", "parent", stele.FromEnd()))
				time.Sleep(2 * time.Second)
				require.NoError(t, c.Current().DeleteTopic(ctx, "child", stele.WithGrace(time.Hour)))

				time.Sleep(time.Second)
				for i := range 3 {
					cluster.Kill(i)
				}
				recovering = true
				cluster.Restart(0)
				cluster.WaitReady()
				c.Use(cluster.Node(0))
				if cfg.Compact {
					require.NoError(t, c.Current().CompactTopic(ctx, "parent"))
				}
				if !cfg.Compact || !cfg.Retention.IsZero() {
					require.NoError(t, c.Current().DeleteRecords(ctx, stele.TopicPartition{Topic: "parent"}, 50))
					time.Sleep(15 * time.Second)
					require.Less(t, c.Replica("parent").LogBytes, int64(1000))
				}
				c.Write("parent", 0, distinct(50, 10)...)
				c.OK(c.Current().UndeleteTopic(ctx, "child"))
				time.Sleep(10 * time.Second)
				require.Len(t, c.keys("child"), 60)
				attachments, err := c.Current().ListAttachments(ctx, "child")
				require.NoError(t, err)
				require.Zero(t, attachments[0].Lost)
				group, err := c.Current().DescribeGroup(ctx, "g")
				require.NoError(t, err)
				require.EqualValues(t, 50, group.Partitions[0].Offset)
			})
		})
	}
}

func TestIdleHoldReadsNothing(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 1, NoMetadataHashes: true}, func(cluster *testcluster.Cluster) {
		cluster.StartAll()
		c, ctx := client{feature.On(cluster.T, cluster.Node(0))}, cluster.T.Context()
		c.OK(c.Current().CreateTopic(ctx, "jobs", stele.TopicConfig{Retention: stele.Retention{Age: 10 * time.Second}}))
		c.Write("jobs", 0, distinct(0, 5)...)
		c.OK(c.Current().CreateQueue(ctx, "jobs", "work", stele.QueueConfig{Start: stele.FromEnd()}))
		for records := range slices.Chunk(distinct(0, 1000), 100) {
			c.Write("jobs", 0, records...)
		}
		cluster.Close(0) // so that the log is on disk
		cluster.StartAll()
		c.Use(cluster.Node(0))
		time.Sleep(30 * time.Second)
		status := c.Replica("jobs")
		require.Equal(c, []any{`queue "work"`, stele.Offset(5), stele.Offset(5)}, []any{status.HeldBy, status.HeldFrom, status.Start})

		read := func() int64 { // but for the marker, which the garbage collector reads at random times
			fs, dir := cluster.Member(0).FS, "/"+testcluster.Dir+"/topics"
			return fs.Counts(dir).BytesRead - fs.Counts(dir+"/jobs@"+status.Incarnation.String()+"/INCARNATION").BytesRead
		}
		before := read()
		require.NotZero(c, before)
		time.Sleep(20 * time.Second)
		require.Equal(c, before, read())
	})
}
