package schedule_test

import (
	"bytes"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/schedule"
)

func TestMain(m *testing.M) { testmain.Run(m) }

type fixture struct {
	*feature.Fixture
	T   *testing.T
	ctx context.Context
}

func withCluster(t *testing.T, nodes int, test func(fixture)) {
	virtual.Test(t, func(t *testing.T) { test(newFixture(t, nodes)) })
}

func newFixture(t *testing.T, nodes int) fixture {
	f := feature.Start(t, nodes)
	return fixture{f, t, f.Ctx}
}

func (f fixture) open(node *stele.Node, name string) *schedule.Scheduler {
	f.Helper()
	s, err := schedule.Open(f.ctx, node, name, schedule.Config{})
	require.NoError(f, err)
	return s
}

func (f fixture) create(name string, cfg stele.TopicConfig) stele.Topic { return f.Create(name, cfg) }

// items returns n items whose ID, key and value are their number. They are due step apart.
func items(topic string, n int, first time.Time, step time.Duration) (all []schedule.Item) {
	for i := range n {
		id := fmt.Append(nil, topic, i)
		all = append(all, schedule.Item{ID: string(id), Topic: topic, At: first.Add(time.Duration(i) * step), Record: stele.Record{Key: id, Value: id}})
	}
	return all
}

func (f fixture) await(s *schedule.Scheduler, done func(schedule.Status) bool) schedule.Status {
	f.Helper()
	for ; ; time.Sleep(50 * time.Millisecond) {
		status, err := s.Status(f.ctx)
		require.NoError(f, err)
		if done(status) {
			return status
		}
	}
}

func drained(s schedule.Status) bool { return s.Waiting+s.Due == 0 }

type arrival struct {
	stele.Record
	partition uint32
	at        time.Time
}

// read returns a topic's records by value, and checks that none is repeated.
func (f fixture) read(node *stele.Node, name string) map[string]arrival {
	f.Helper()
	t, err := node.DescribeTopic(f.ctx, name)
	require.NoError(f, err)
	all := map[string]arrival{}
	for p := range uint32(len(t.Partitions)) {
		tp := stele.TopicPartition{Topic: name, Partition: p}
		r, err := node.NewReader(f.ctx, tp, stele.FromEnd())
		require.NoError(f, err)
		end := r.Offset()
		r.Close()
		if end == 0 {
			continue
		}
		r, err = node.NewReader(f.ctx, tp, stele.FromStart())
		require.NoError(f, err)
		for record, err := range r.Records(f.ctx) {
			require.NoError(f, err)
			_, repeated := all[string(record.Value)]
			require.False(f, repeated, "%s", record.Value)
			all[string(record.Value)] = arrival{record.Record, p, r.AppendTime()}
			if record.Offset+1 == end {
				break
			}
		}
		r.Close()
	}
	return all
}

func TestRecordsArriveOnTimeUnlessCanceled(t *testing.T) {
	withCluster(t, 3, func(f fixture) {
		f.create("out", stele.TopicConfig{Partitions: 1})
		s, began := f.open(f.Connect(), "s"), time.Now()
		record := stele.Record{Key: []byte{}, Value: []byte("after"), Headers: []stele.Header{{Key: "h", Value: []byte("v")}}}
		value := func(v string) stele.Record { return stele.Record{Value: []byte(v)} }
		require.NoError(f, s.Add(f.ctx,
			schedule.Item{ID: "a", Topic: "out", After: 4 * time.Second, Record: record},
			schedule.Item{ID: "b", Topic: "out", After: time.Second, Record: value("replaced")},
			schedule.Item{ID: "b", Topic: "out", At: began.Add(6 * time.Second), Record: value("at")},
			schedule.Item{ID: "c", Topic: "out", After: time.Hour, Record: value("canceled")},
			schedule.Item{Topic: "out", At: time.Unix(0, 0), Record: value("past")},
		))
		it, ok, err := s.Get(f.ctx, "a")
		require.NoError(f, err)
		require.True(f, ok)
		require.Equal(f, schedule.Item{ID: "a", Topic: "out", Record: record, At: it.At}, it)
		require.WithinRange(f, it.At, began.Add(4*time.Second), time.Now().Add(5*time.Second))
		for _, want := range []bool{true, false} {
			won, err := s.Cancel(f.ctx, "c")
			require.NoError(f, err)
			require.Equal(f, want, won)
		}

		require.Equal(f, schedule.Status{Delivered: 3, Canceled: 1}, f.await(s, drained))
		got := f.read(f.Node(0), "out")
		require.Len(f, got, 3)
		for value, due := range map[string]time.Time{"past": began, "after": it.At, "at": began.Add(6 * time.Second)} {
			require.WithinRange(f, got[value].at, due.Truncate(time.Millisecond), due.Add(5*time.Second), value)
		}
		require.False(f, got["after"].Timestamp.Before(it.At))
		record.Timestamp = got["after"].Timestamp
		require.Equal(f, record, got["after"].Record)
		won, err := s.Cancel(f.ctx, "a")
		require.NoError(f, err)
		require.False(f, won)
		_, ok, err = s.Get(f.ctx, "a")
		require.NoError(f, err)
		require.False(f, ok)
	})
}

func TestBadInputChangesNothing(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		f.create("out", stele.TopicConfig{Partitions: 1})
		f.create("small", stele.TopicConfig{Partitions: 1, MaxRecordBytes: 1024})
		f.create("compacted", stele.TopicConfig{Partitions: 1, Compact: true})
		s := f.open(f.Node(0), "s")
		add := func(it schedule.Item) error { return s.Add(f.ctx, schedule.Item{Topic: "out"}, it) }
		for _, it := range []schedule.Item{
			{Topic: "out", After: schedule.MaxDelay + 1}, {Topic: "out", After: 1, At: time.Now()},
			{Topic: "out", After: -1, At: time.Now()}, {Topic: "out", ID: "a", After: -1, Repeat: "@daily"},
			{Topic: "out", At: time.Unix(math.MaxInt64, 0)}, {Topic: "out", At: time.Unix(math.MinInt64, 0)},
			{Topic: "out", At: time.Unix(1<<62, 0)}, {Topic: "out", At: time.UnixMilli(math.MaxInt64)},
			{Topic: "out", At: time.Unix(-1, 0)}, {Topic: "out", At: time.Now().Add(schedule.MaxDelay + time.Hour)},
			{Topic: "out", ID: string(make([]byte, schedule.MaxIDSize+1))}, {Topic: s.Topic()},
		} {
			require.ErrorAs(f, add(it), new(*stele.InvalidError))
		}
		var large *stele.TooLargeError
		require.ErrorAs(f, add(schedule.Item{Topic: "small", Record: stele.Record{Value: make([]byte, 1025)}}), &large)
		require.Equal(f, stele.TooLargeError{Record: 1, Size: 1025, Max: 1024}, *large)
		half := schedule.Item{Topic: "out", Record: stele.Record{Value: make([]byte, 1<<19)}}
		require.ErrorAs(f, s.Add(f.ctx, slices.Repeat([]schedule.Item{half}, 28)...), &large)
		require.Equal(f, schedule.MaxAddSize, large.Max)
		require.ErrorIs(f, add(schedule.Item{Topic: "compacted"}), stele.ErrKeyRequired)
		require.ErrorIs(f, add(schedule.Item{Topic: "missing"}), stele.ErrTopicNotFound)
		_, err := s.Cancel(f.ctx, "")
		require.ErrorAs(f, err, new(*stele.InvalidError))
		require.Zero(f, f.await(s, drained))
		require.NoError(f, s.Add(f.ctx, schedule.Item{Topic: "out", After: schedule.MaxDelay}))
		require.NoError(f, s.Add(f.ctx, schedule.Item{Topic: "out", At: time.Now().Add(schedule.MaxDelay - time.Second)}))
	})
}

func TestADelayThatHasPassedIsDueAtOnce(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		f.create("out", stele.TopicConfig{Partitions: 1})
		s := f.open(f.Node(0), "s")

		for _, after := range []time.Duration{-1, -time.Hour, time.Until(time.Time{}), time.Hour} {
			require.NoError(f, s.Add(f.ctx, schedule.Item{Topic: "out", After: after}))
		}

		status := f.await(s, func(s schedule.Status) bool { return s.Delivered >= 3 })
		require.Equal(f, schedule.Status{Waiting: 1, Delivered: 3}, status)
	})
}

func TestCancelAndDeliveryAgreeThroughCrashes(t *testing.T) {
	withCluster(t, 3, func(f fixture) {
		f.create("out", stele.TopicConfig{Partitions: 3})
		s := f.open(f.Connect(), "s")
		all := items("out", 120, time.Now().Add(time.Second), 50*time.Millisecond)
		require.NoError(f, s.Add(f.ctx, all...))
		canceled := make([]bool, len(all))
		var cancels sync.WaitGroup
		for i := 0; i < len(all); i += 2 {
			cancels.Go(func() {
				time.Sleep(time.Until(all[i].At) + time.Duration(i%10-4)*10*time.Millisecond)
				var err error
				canceled[i], err = s.Cancel(f.ctx, all[i].ID)
				assert.NoError(f, err)
			})
		}
		for range 2 {
			time.Sleep(2 * time.Second)
			leader := f.Leader(s.Topic(), 0)
			f.Kill(leader)
			time.Sleep(time.Second)
			f.Restart(leader)
		}
		cancels.Wait()
		status, got := f.await(s, drained), f.read(f.Node(0), "out")
		for i, it := range all {
			a, delivered := got[it.ID]
			require.NotEqual(f, canceled[i], delivered, it.ID)
			require.False(f, delivered && a.at.Before(it.At.Truncate(time.Millisecond)), "%s is early", it.ID)
		}
		require.Equal(f, schedule.Status{Delivered: int64(len(got)), Canceled: int64(len(all) - len(got))}, status)
	})
}

func TestAnUnavailableTopicDelaysNoOther(t *testing.T) {
	withCluster(t, 3, func(f fixture) {
		f.create("up", stele.TopicConfig{Partitions: 1})
		f.create("down", stele.TopicConfig{Partitions: 1, Replicas: 1})
		s, due := f.open(f.Connect(), "s"), time.Now().Add(10*time.Second)
		require.NoError(f, s.Add(f.ctx, append(items("down", 5000, due, 0), items("up", 10, due, time.Millisecond)...)...))
		node := f.Leader("down", 0)
		f.Kill(node)
		require.Equal(f, schedule.Status{Due: 5000, Delivered: 10}, f.await(s, func(s schedule.Status) bool { return s.Delivered >= 10 }))
		f.Restart(node)
		f.await(s, drained)
		require.Len(f, f.read(f.Node(0), "down"), 5000)
	})
}

func TestChangedDestinations(t *testing.T) {
	withCluster(t, 1, func(f fixture) {
		node, due := f.Node(0), time.Now().Add(20*time.Second)
		s := f.open(node, "s")
		for _, name := range []string{"grown", "recreated", "undeleted"} {
			f.create(name, stele.TopicConfig{Partitions: 1})
			require.NoError(f, s.Add(f.ctx, items(name, 20, due, 0)...))
		}
		_, err := node.AddPartitions(f.ctx, "grown", 4)
		require.NoError(f, err)
		require.NoError(f, node.DeleteTopic(f.ctx, "recreated", stele.WithGrace(0)))
		f.create("recreated", stele.TopicConfig{Partitions: 1})
		require.NoError(f, node.DeleteTopic(f.ctx, "undeleted", stele.WithGrace(time.Hour)))

		settled := func(s schedule.Status) bool { return s.Delivered >= 20 }
		f.await(s, settled)
		time.Sleep(3 * time.Second)
		require.Equal(f, schedule.Status{Due: 40, Delivered: 20}, f.await(s, settled))
		require.Empty(f, f.read(node, "recreated"))
		for _, a := range f.read(node, "grown") {
			require.Equal(f, topic.PartitionOf(a.Key, 4), a.partition)
		}
		_, err = node.UndeleteTopic(f.ctx, "undeleted")
		require.NoError(f, err)
		require.Equal(f, schedule.Status{Due: 20, Delivered: 40}, f.await(s, func(s schedule.Status) bool { return s.Delivered >= 40 }))
		require.Len(f, f.read(node, "undeleted"), 20)
	})
}

func (f fixture) backup(cfg backup.Config) ([]byte, backup.Cursor) {
	f.Helper()
	var b bytes.Buffer
	summary, err := backup.Write(f.ctx, f.Node(0), &b, cfg)
	require.NoError(f, err)
	return b.Bytes(), summary.Cursor
}

func TestRestoreDeliversEachRecordOnce(t *testing.T) {
	longtest.SkipSlow(t)
	withCluster(t, 3, func(f fixture) {
		const n = 200
		f.create("out", stele.TopicConfig{Partitions: 2})
		s, first := f.open(f.Node(0), "s"), time.Now().Add(time.Second)
		require.NoError(f, s.Add(f.ctx, items("out", n, first, 10*time.Millisecond)...))
		var chain []byte
		var chains [][]byte
		var since backup.Cursor
		for i := range 4 { // each at a moment when records are due
			time.Sleep(time.Until(first.Add(time.Duration(i) * 400 * time.Millisecond)))
			var archive []byte
			archive, since = f.backup(backup.Config{Since: since})
			chain = append(chain, archive...)
			chains = append(chains, chain)
		}
		other := newFixture(f.T, 1)
		for i, chain := range chains {
			name := fmt.Sprint("copy", i)
			rename := map[string]string{"out": name, s.Topic(): s.Topic() + name}
			_, err := backup.Restore(f.ctx, other.Node(0), backup.RestoreConfig{Rename: rename}, bytes.NewReader(chain))
			require.NoError(f, err)
			require.Equal(f, schedule.Status{Delivered: n}, other.await(other.open(other.Node(0), "s"+name), drained))
			require.Len(f, other.read(other.Node(0), name), n)
		}

		// A restored scheduler can be restored again, and holds the records of missing topics.
		other.create("omitted", stele.TopicConfig{Partitions: 1})
		restored, due := other.open(other.Node(0), "scopy0"), time.Now().Add(5*time.Second)
		require.NoError(f, restored.Add(f.ctx, append(items("copy0", 3, due, 0), items("omitted", 2, due, 0)...)...))
		archive, _ := other.backup(backup.Config{Topics: []string{"copy0", restored.Topic()}})
		_, err := backup.Restore(f.ctx, f.Node(0), backup.RestoreConfig{}, bytes.NewReader(archive))
		require.NoError(f, err)
		delivered := func(s schedule.Status) bool { return s.Delivered >= n+3 }
		require.Equal(f, schedule.Status{Delivered: n + 3, Due: 2}, f.await(f.open(f.Node(0), "scopy0"), delivered))
		require.Len(f, f.read(f.Node(0), "copy0"), n+3)
	})
}

func TestForcedRecoveryKeepsWhatTheSurvivorHas(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		c.StartAll()
		f := fixture{feature.On(c.T, nil), c.T, c.T.Context()}
		_, err := c.Node(1).CreateTopic(f.ctx, "out", stele.TopicConfig{Partitions: 1})
		require.NoError(f, err)
		s, all := f.open(c.Node(1), "s"), items("out", 7, time.Time{}, 0)
		all[0].At = time.Now().Add(20 * time.Second)
		require.NoError(f, s.Add(f.ctx, all[0]))
		c.Sleep(time.Second)
		c.Close(0)
		for _, it := range all[1:6] {
			require.NoError(f, s.Add(f.ctx, it))
			f.await(s, func(s schedule.Status) bool { return s.Waiting+s.Due <= 1 })
		}
		c.Kill(1)
		c.Kill(2)

		c.RecoverAlone(0)
		c.Start(0)
		s = f.open(c.Node(0), "s")
		require.NoError(f, s.Add(f.ctx, all[6]))
		require.Equal(f, schedule.Status{Delivered: 2}, f.await(s, drained))
		require.ElementsMatch(f, []string{"out0", "out6"}, slices.Collect(maps.Keys(f.read(c.Node(0), "out"))))
	})
}
