package backup

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/engine/access"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/schedule"
)

const (
	ordersTopic  = "_stele.kv.orders"
	billingTopic = "_stele.kv.billing"
)

func atVersion11(c *stele.Config) { c.MaxVersion = 11 }

func (s *site) store(name string) *kv.Store {
	s.t.Helper()
	store, err := kv.Open(s.ctx, s.node(), name, kv.Config{})
	require.NoError(s.t, err)
	return store
}

// keys returns the sorted numbers under a prefix of a store. Each must have been written once.
func (s *site) keys(store, prefix string) (all []int) {
	s.t.Helper()
	page, err := s.store(store).List(s.ctx, prefix, kv.ListConfig{})
	require.NoError(s.t, err)
	for _, e := range page.Entries {
		require.Equal(s.t, "x", string(e.Value), e.Key)
		all = append(all, number(stele.Record{Value: []byte(e.Key[len(prefix):])}))
	}
	slices.Sort(all)
	return all
}

// order commits a key of the store "orders" with a job, and with further ops.
func (s *site) order(n int, more ...kv.Op) {
	s.t.Helper()
	ops := append(more, kv.Put(fmt.Sprint("order/", n), []byte("x")), kv.Produce("jobs", numbers(n, 1)[0]))
	s.ok(s.store("orders").Commit(s.ctx, ops...))
}

// reminder returns a timer for the topic "reminders".
func reminder(n int) kv.Op {
	return kv.Schedule(schedule.Item{ID: strconv.Itoa(n), Topic: "reminders", After: 10 * time.Second, Record: numbers(n, 1)[0]})
}

// charge handles a job with the store "billing", without acknowledging it.
func (s *site) charge(job stele.QueueMessage) {
	s.t.Helper()
	handle := s.store("billing").Worker(func(ctx context.Context, tx *kv.Tx, job stele.QueueMessage) error {
		key := "charged/" + string(job.Value)
		earlier, _ := tx.Get(ctx, key) // the transaction fails after an error other than ErrNotFound
		tx.Add(kv.Put(key, append(earlier.Value, 'x')))
		return nil
	})
	require.NoError(s.t, handle(s.ctx, job))
}

// workOff charges and acknowledges the jobs of a topic, until none comes for a second.
func (s *site) workOff(topic string) {
	s.t.Helper()
	q := s.queue(topic, stele.QueueConfig{})
	for {
		jobs, err := q.ReceiveWithin(s.ctx, 1, time.Second)
		require.NoError(s.t, err)
		if len(jobs) == 0 {
			return
		}
		s.charge(jobs[0])
		require.NoError(s.t, q.Ack(s.ctx, jobs...))
	}
}

// drain waits until a store has no timer and no undelivered record.
func (s *site) drain(store string) {
	s.t.Helper()
	s.until("the store has delivered its records", func() bool {
		status, err := s.store(store).Scheduler().Status(s.ctx)
		require.NoError(s.t, err)
		return status.Waiting+status.Due == 0
	})
}

// versionOf returns the cluster version that the last backup of a chain needs for a topic.
func versionOf(t *testing.T, topic string, archives ...[]byte) int {
	t.Helper()
	c := chain{sink: discard{}}
	require.NoError(t, c.read(readers(archives...)))
	i := slices.IndexFunc(c.header.topics, func(h topicHeader) bool { return h.name == topic })
	require.NotEqual(t, -1, i, "the backup has %s", topic)
	return int(c.header.topics[i].needs)
}

// A spy calls before ahead of each request that a backup sends to the first partition of a topic.
type spy struct {
	access.Broker
	first  ext.Partition
	count  atomic.Int64
	before func(request int)
}

func (s *spy) Call(ctx context.Context, q ext.Request) ([]byte, error) {
	if q.Feature == ext.Holds && q.To == s.first {
		s.before(int(s.count.Add(1)))
	}
	return s.Broker.Call(ctx, q)
}

// backupSpied takes a full backup with a spy. The first request takes the hold, and the second belongs to the cut.
func (s *site) backupSpied(topic string, before func(request int)) []byte {
	s.t.Helper()
	t, err := s.node().DescribeTopic(s.ctx, topic)
	require.NoError(s.t, err)
	c, err := connect(s.ctx, s.node(), "test")
	require.NoError(s.t, err)
	c.source.Broker = &spy{Broker: c.source.Broker, first: ext.Partition{Incarnation: t.Incarnation}, before: before}

	var file bytes.Buffer
	b := &writer{cluster: c, out: frameWriter{w: &file, version: version2}}
	require.NoError(s.t, b.run(s.ctx))
	return file.Bytes()
}

// backupInterrupted is like backupSpied, and calls f before one request, once the other reads of that step have ended.
func (s *site) backupInterrupted(topic string, request int, f func()) []byte {
	s.t.Helper()
	var called atomic.Bool
	file := s.backupSpied(topic, func(n int) {
		if n == request {
			time.Sleep(time.Second)
			f()
			called.Store(true)
		}
	})
	require.True(s.t, called.Load())
	return file
}

func TestAJobIsHandledDuringTheCut(t *testing.T) {
	for _, c := range []struct {
		name    string
		plain   bool // the job comes from a producer, so no store has records
		absent  bool // the stores do not exist yet
		topic   string
		request int
	}{
		{name: "plain, before the queue", plain: true, topic: "jobs", request: 2},
		{name: "plain, before the store", plain: true, topic: billingTopic, request: 2},
		{name: "plain, before the topic", plain: true, topic: "jobs", request: 3},
		{name: "before its store", topic: ordersTopic, request: 2},
		{name: "before the other store", topic: billingTopic, request: 2},
		{name: "before the topic", topic: "jobs", request: 3},
		{name: "by new stores", absent: true, topic: "jobs", request: 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			withSites(t, 1, 1, func(t *testing.T, source, target *site) {
				source.create("jobs", stele.TopicConfig{})
				source.queue("jobs", stele.QueueConfig{})
				if !c.absent {
					source.store("orders")
					source.store("billing")
				}

				file := source.backupInterrupted(c.topic, c.request, func() {
					if c.plain {
						source.write("jobs", 0, numbers(7, 1)...)
					} else {
						source.order(7)
					}
					source.workOff("jobs")
				})
				require.Equal(t, since.LastingMarks, versionOf(t, billingTopic, file))

				require.NoError(t, target.restore(RestoreConfig{}, file))
				target.workOff("jobs")
				require.Equal(t, []int{7}, target.values("jobs"))
				require.Equal(t, []int{7}, target.keys("billing", "charged/"))
				if !c.plain {
					require.Equal(t, []int{7}, target.keys("orders", "order/"))
					require.Equal(t, since.StoreRecords, versionOf(t, ordersTopic, file))
				}
			})
		})
	}
}

func TestABackupOutlastsTheCreationOfStores(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := start(t, 1)
		s.create("log", stele.TopicConfig{})
		file := s.backupSpied("log", func(request int) { s.store(fmt.Sprint("s", request)) })
		require.Equal(t, since.NewestStoreCommands, versionOf(t, "_stele.kv.s1", file))
	})
}

func TestOnlyAStoreWithRecordsNeedsTheirVersion(t *testing.T) {
	withSites(t, 1, 1, func(t *testing.T, source, target *site) {
		source.create("jobs", stele.TopicConfig{Partitions: 2})
		source.create("reminders", stele.TopicConfig{})
		source.ok(source.store("orders").Put(source.ctx, "order/0", []byte("x")))
		source.ok(source.store("billing").Put(source.ctx, "charged/0", []byte("x")))
		full, cursor := source.backup("")

		source.order(1, reminder(1))
		source.order(2, reminder(2))
		source.order(3, reminder(3), kv.Unschedule("2"))
		increment, _ := source.backup(cursor)
		require.Equal(t, since.NewestStoreCommands, versionOf(t, ordersTopic, full))
		require.Equal(t, since.StoreRecords, versionOf(t, ordersTopic, full, increment))

		old := start(t, 1, atVersion11)
		require.ErrorAs(t, old.restore(RestoreConfig{}, full, increment), new(*stele.ClusterVersionError))
		require.NoError(t, old.restore(RestoreConfig{NoScheduled: true}, full))
		require.Equal(t, []int{0}, old.keys("orders", "order/"))

		renamed := map[string]string{"jobs": "j", "reminders": "r", ordersTopic: "_stele.kv.o"}
		require.NoError(t, target.restore(RestoreConfig{Rename: renamed}, full, increment))
		target.drain("o")
		require.Equal(t, []int{0, 1, 2, 3}, target.keys("o", "order/"))
		require.Equal(t, []int{1, 2, 3}, target.values("j"))
		require.Equal(t, []int{1, 3}, target.values("r"))

		again, _ := target.backup("")
		require.Equal(t, since.NewestStoreCommands, versionOf(t, billingTopic, again), "the restore has not used its scheduler")
		require.Equal(t, since.StoreRecords, versionOf(t, "_stele.kv.o", again))
	})
}

// An older release would skip the additions.
func TestOnlyAStoreWithAdditionsNeedsTheirVersion(t *testing.T) {
	withSites(t, 1, 1, func(t *testing.T, source, target *site) {
		orders := source.store("orders")
		source.ok(orders.Commit(source.ctx, kv.Unschedule("none")))
		full, cursor := source.backup("")
		require.Equal(t, since.StoreRecords, versionOf(t, ordersTopic, full))

		source.ok(orders.Commit(source.ctx, kv.Add("count", 7)))
		increment, _ := source.backup(cursor)
		require.Equal(t, since.StoreAdditions, versionOf(t, ordersTopic, full, increment))

		require.NoError(t, target.restore(RestoreConfig{}, full, increment))
		count, err := target.store("orders").Get(target.ctx, "count")
		require.NoError(t, err)
		require.Equal(t, "7", string(count.Value))
	})
}

func TestAStoreFromAnOlderClusterCanProduce(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		old, target := start(t, 1, atVersion11), start(t, 1)
		old.create("jobs", stele.TopicConfig{})
		old.ok(old.store("orders").Put(old.ctx, "order/0", []byte("x")))
		file, _ := old.backup("")

		require.NoError(t, target.restore(RestoreConfig{}, file))
		target.order(1)
		require.Equal(t, []int{0, 1}, target.keys("orders", "order/"))
		require.Equal(t, []int{1}, target.values("jobs"))
	})
}

func TestAStoreThatDoesNotRespondIsBackedUp(t *testing.T) {
	longtest.SkipSlow(t)
	testcluster.Run(t, testcluster.Options{NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		s := newSite(c.T, feature.On(c.T, c.Node(0)))
		s.ok(s.node().Internals().Await(s.ctx, "test", since.StoreAdditions))
		s.create("log", stele.TopicConfig{})
		s.ok(s.store("orders").Put(s.ctx, "order/0", []byte("x")))
		group := c.Group(0, ordersTopic, 0)

		file := s.backupInterrupted("log", 2, func() { time.AfterFunc(15*time.Second, c.TakeQuorum(group, testcluster.NoMessages)) })
		require.Equal(c.T, since.StoreAdditions, versionOf(c.T, ordersTopic, file))

		require.NoError(c.T, s.restore(RestoreConfig{Topics: []string{ordersTopic}, Rename: map[string]string{ordersTopic: "_stele.kv.o"}}, file))
		require.Equal(c.T, []int{0}, s.keys("o", "order/"))
	})
}

// A restore at start can run before the new cluster has raised its version.
func TestARestoreOfAStoreWaitsBrieflyForTheClusterVersion(t *testing.T) {
	longtest.SkipSlow(t)
	virtual.Test(t, func(t *testing.T) {
		source := start(t, 1)
		source.ok(source.store("orders").Commit(source.ctx, kv.Unschedule("none")))
		file, _ := source.backup("")
		require.Equal(t, since.StoreRecords, versionOf(t, ordersTopic, file))

		held := true
		target := start(t, 3, func(c *stele.Config) {
			if held && c.Name == "node-2" {
				atVersion11(c)
			}
		})
		restored := make(chan error)
		go func() { restored <- target.restore(RestoreConfig{}, file) }()
		synctest.Wait()

		held = false
		target.Restart(2)
		require.NoError(t, <-restored)
	})
}

func TestACopyOfAStoreDeliversNothing(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := start(t, 1)
		s.create("jobs", stele.TopicConfig{})
		s.create("reminders", stele.TopicConfig{})
		s.ok(s.store("billing").Put(s.ctx, "charged/0", []byte("x")))

		s.order(1, reminder(1))
		short, _ := s.backup("")

		// The next backup has a timer that will be overdue and an undelivered job, in a snapshot that more commands follow.
		s.ok(s.store("orders").Commit(s.ctx, kv.Schedule(schedule.Item{Topic: "jobs", After: time.Second, Record: numbers(2, 1)[0]})))
		require.NoError(t, s.node().DeleteTopic(s.ctx, "jobs", stele.WithGrace(time.Hour)))
		time.Sleep(2 * time.Second)
		for _, r := range large(8) {
			s.ok(s.store("orders").Put(s.ctx, "large", r.Value))
		}
		file, _ := s.backup("")
		s.ok(s.node().UndeleteTopic(s.ctx, "jobs"))
		s.drain("orders")

		copyOf := func(topic string) RestoreConfig {
			return RestoreConfig{Topics: []string{topic}, Rename: map[string]string{topic: topic + ".copy"}}
		}
		require.NoError(t, s.restore(copyOf(billingTopic), file))
		require.Equal(t, []int{0}, s.keys("billing.copy", "charged/"))

		cfg := copyOf(ordersTopic)
		for _, refused := range [][]byte{short, file} {
			err := s.restore(cfg, refused)
			require.ErrorAs(t, err, new(*stele.InvalidError))
			require.ErrorContains(t, err, "(NoScheduled)")
		}

		cfg.NoScheduled = true
		require.NoError(t, s.restore(cfg, file))
		require.Equal(t, []int{1}, s.keys("orders.copy", "order/"))
		s.drain("orders.copy")
		require.Equal(t, []int{1, 2}, s.values("jobs"))
		require.Equal(t, []int{1}, s.values("reminders"))

		s.ok(s.store("orders.copy").Commit(s.ctx, kv.Produce("jobs", numbers(3, 1)[0])))
		require.Equal(t, []int{1, 2, 3}, s.values("jobs"), "the copy delivers its own commits")
	})
}

func TestNoScheduledEmptiesAScheduler(t *testing.T) {
	for _, version := range []uint64{11, 12} {
		virtual.Test(t, func(t *testing.T) {
			s := start(t, 1, func(c *stele.Config) { c.MaxVersion = version })
			s.create("reminders", stele.TopicConfig{})
			timers, err := schedule.Open(s.ctx, s.node(), "timers", schedule.Config{})
			require.NoError(t, err)
			require.NoError(t, timers.Add(s.ctx, schedule.Item{Topic: "reminders", After: time.Hour}))
			file, _ := s.backup("")
			require.NoError(t, s.node().DeleteTopic(s.ctx, timers.Topic()))

			err = s.restore(RestoreConfig{Topics: []string{timers.Topic()}, NoScheduled: true}, file)
			if version < since.StoreRecords {
				require.ErrorAs(t, err, new(*stele.ClusterVersionError), "an older member would keep the timer")
				return
			}
			require.NoError(t, err)
			status, err := timers.Status(s.ctx)
			require.NoError(t, err)
			require.Zero(t, status)
		})
	}
}

func TestAStoreDeliversToARestoredDestination(t *testing.T) {
	withSites(t, 1, 1, func(t *testing.T, source, target *site) {
		source.create("jobs", stele.TopicConfig{})
		source.create("reminders", stele.TopicConfig{Partitions: 2})
		source.order(1, reminder(1))
		source.drain("orders")
		source.order(2, reminder(2))
		file, _ := source.backup("")
		only := func(topics ...string) RestoreConfig { return RestoreConfig{Topics: topics} }

		// The timer becomes due while its topic is missing, in the store that has gone on and in a restored one.
		require.NoError(t, source.node().DeleteTopic(source.ctx, "reminders"))
		require.NoError(t, target.restore(only(ordersTopic, "jobs"), file))
		time.Sleep(15 * time.Second)

		for _, s := range []*site{source, target} {
			require.NoError(t, s.restore(only("reminders"), file))
			s.order(3, reminder(3))
			s.drain("orders")
			require.Equal(t, []int{1, 2, 3}, s.values("reminders"))
			require.Equal(t, []int{1, 2, 3}, s.values("jobs"))
		}
	})
}

func TestARestoreDoesNotRepeatTheCommitOfAHandler(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		source := start(t, 1)
		source.create("jobs", stele.TopicConfig{})
		q := source.queue("jobs", stele.QueueConfig{})
		source.order(1)
		source.charge(source.receive(q, 1)[0])
		file, _ := source.backup("")

		for _, name := range []string{"jobs", "renamed"} {
			target := start(t, 1)
			require.NoError(t, target.restore(RestoreConfig{Rename: map[string]string{"jobs": name}}, file))
			target.workOff(name)
			require.EqualValues(t, 1, target.queueStatus(target.queue(name, stele.QueueConfig{})).Acked)
			require.Equal(t, []int{1}, target.keys("billing", "charged/"))
		}
	})
}
