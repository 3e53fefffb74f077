package archive

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/topic/queue"
	"github.com/stelelog/stele/topic/schedule"
	"github.com/stelelog/stele/transport"
)

// A ledger is a service whose keys, records and timers must agree:
//
//	a writer commits to "orders"       a key, a job, and a reminder, which a second commit may cancel
//	the queue "charge" to "billing"    a key and a receipt
//	the queue "count" to "statistics"  only a key, so that this store has no records
type ledger struct {
	*feature.Fixture
	orders, billing, statistics *kv.Store
}

func openLedger(f *feature.Fixture) *ledger {
	open := func(name string) *kv.Store {
		store, err := kv.Open(f.Ctx, f.Current(), name, kv.Config{})
		require.NoError(f, err)
		return store
	}
	return &ledger{f, open("orders"), open("billing"), open("statistics")}
}

// write places orders until ctx ends. It cancels the reminder of every third.
func (l *ledger) write(ctx context.Context, next *atomic.Int64) {
	for ctx.Err() == nil {
		n := next.Add(1)
		id := strconv.FormatInt(n, 10)
		r := stele.Record{Key: []byte(id), Value: []byte(id)}
		ops := []kv.Op{kv.Put("order/"+id, []byte("x")), kv.Produce("jobs", r)}

		// A timer that is canceled must not be due, and the others fire during the backups.
		if n%3 != 0 {
			soon := schedule.Item{Topic: "reminders", After: time.Duration(n%7) * 50 * time.Millisecond, Record: r}
			l.OK(l.orders.Commit(l.Ctx, append(ops, kv.Put("reminder/"+id, []byte("x")), kv.Schedule(soon))...))
			continue
		}

		late := schedule.Item{ID: id, Topic: "reminders", After: time.Hour, Record: r}
		l.OK(l.orders.Commit(l.Ctx, append(ops, kv.Put("waiting/"+id, []byte("x")), kv.Schedule(late))...))
		l.OK(l.orders.Commit(l.Ctx, kv.Delete("waiting/"+id), kv.Unschedule(id)))
	}
}

// work runs both queues until stop is called.
func (l *ledger) work() (queues []*stele.Queue, stop func()) {
	ctx, cancel := context.WithCancel(l.Ctx)
	var workers sync.WaitGroup
	for name, store := range map[string]*kv.Store{"charge": l.billing, "count": l.statistics} {
		q, err := l.Current().CreateQueue(ctx, "jobs", name, stele.QueueConfig{})
		require.NoError(l, err)
		queues = append(queues, q)

		handle := store.Worker(func(ctx context.Context, tx *kv.Tx, job stele.QueueMessage) error {
			key := "job/" + string(job.Value)
			earlier, _ := tx.Get(ctx, key) // the transaction fails after an error other than ErrNotFound
			tx.Add(kv.Put(key, append(earlier.Value, 'x')))
			if store == l.billing {
				tx.Add(kv.Produce("receipts", stele.Record{Key: job.Key, Value: job.Value}))
			}
			return nil
		})
		workers.Go(func() {
			if err := q.Work(ctx, queue.WorkConfig{Workers: 8}, handle); ctx.Err() == nil {
				l.Error(err)
			}
		})
	}
	return queues, func() { cancel(); workers.Wait() }
}

// ids returns the sorted keys under a prefix. Each must have been written once.
func (l *ledger) ids(store *kv.Store, prefix string) (all []string) {
	page, err := store.List(l.Ctx, prefix, kv.ListConfig{Limit: 10_000})
	require.NoError(l, err)
	for _, e := range page.Entries {
		require.Equal(l, "x", string(e.Value), "%s of %s", e.Key, store.Topic())
		all = append(all, strings.TrimPrefix(e.Key, prefix))
	}
	return all
}

func (l *ledger) values(topic string) []string {
	return slices.Sorted(strings.FieldsSeq(l.Text(topic)))
}

// balance works off the queues of a restored ledger, and checks it. It returns the number of orders.
func (l *ledger) balance() int {
	queues, stop := l.work()
	defer stop()

	waiting := l.ids(l.orders, "waiting/")
	settled := func(store *kv.Store, timers int) bool {
		status, err := store.Scheduler().Status(l.Ctx)
		require.NoError(l, err)
		return status.Due == 0 && status.Waiting == int64(timers)
	}
	l.Until("the orders are delivered", func() bool { return settled(l.orders, len(waiting)) })
	for _, q := range queues {
		l.Until("the queue is worked off", func() bool {
			status, err := q.Status(l.Ctx)
			require.NoError(l, err)
			return int(status.Acked) >= len(l.Read("jobs"))
		})
	}
	l.Until("the receipts are delivered", func() bool { return settled(l.billing, 0) })

	orders := l.ids(l.orders, "order/")
	require.Equal(l, orders, l.values("jobs"))
	require.Equal(l, orders, l.ids(l.billing, "job/"))
	require.Equal(l, orders, l.ids(l.statistics, "job/"))
	require.Equal(l, orders, l.values("receipts"))
	require.Equal(l, l.ids(l.orders, "reminder/"), l.values("reminders"))
	for _, id := range waiting {
		_, found, err := l.orders.Scheduler().Get(l.Ctx, id)
		require.NoError(l, err)
		require.True(l, found, "the timer of order %s", id)
	}
	return len(orders)
}

func TestCommitsBalanceAfterRestoresUnderLoad(t *testing.T) {
	longtest.SkipSlow(t)
	for seed := range longtest.Pick[uint64](1, 10) {
		faults := transport.Faults{MinLatency: time.Millisecond, MaxLatency: 8 * time.Millisecond}
		testcluster.Run(t, testcluster.Options{Seed: seed, NoMetadataHashes: true, Faults: faults}, func(c *testcluster.Cluster) {
			c.StartAll()
			source := newSite(feature.On(c.T, c.Node(0)), new(bucket.Memory), Config{})
			source.OK(c.Node(0).Internals().Await(source.Ctx, "test", since.StoreRecords))
			for _, name := range []string{"jobs", "reminders", "receipts"} {
				source.Create(name, stele.TopicConfig{Partitions: 2})
			}
			live := openLedger(source.Fixture)

			// The first backup and the first point precede the first use of the stores.
			var chain []byte
			var cursor backup.Cursor
			extend := func() {
				file := bytes.NewBuffer(slices.Clone(chain))
				written, err := backup.Write(source.Ctx, c.Node(1), file, backup.Config{Since: cursor})
				require.NoError(c.T, err)
				chain = file.Bytes()
				cursor = written.Cursor
			}
			extend()
			source.archive(0, c.Node(0))
			source.sync()

			_, stopWork := live.work()
			ctx, stopWriters := context.WithCancel(source.Ctx)
			var writers sync.WaitGroup
			var placed atomic.Int64
			for range 3 {
				writers.Go(func() { live.write(ctx, &placed) })
			}
			time.Sleep(300 * time.Millisecond)

			// A restore has at least the orders that were acknowledged before its backup began.
			type saved struct {
				name    string
				orders  int
				restore func(*feature.Fixture)
			}
			var all []saved
			for i := range longtest.Pick(2, 5) {
				orders := len(live.ids(live.orders, "order/"))
				extend()
				files := chain
				all = append(all, saved{fmt.Sprint("backup ", i), orders, func(f *feature.Fixture) {
					f.OK(backup.Restore(f.Ctx, f.Current(), backup.RestoreConfig{}, bytes.NewReader(files)))
				}})

				if i%2 == 0 {
					source.sync()
					point := source.find(Query{})
					all = append(all, saved{fmt.Sprint("point ", i), orders, func(f *feature.Fixture) {
						f.OK(Restore(f.Ctx, f.Current(), source.store, point, backup.RestoreConfig{}))
					}})
				}
			}

			stopWriters()
			writers.Wait()
			stopWork()
			for i := range c.Size() {
				c.Close(i)
			}

			for _, s := range all {
				target := feature.Start(c.T, 1)
				s.restore(target)
				orders := openLedger(target).balance()
				c.T.Logf("seed %d, %s: %d of %d orders", seed, s.name, orders, placed.Load())
				require.GreaterOrEqual(c.T, orders, max(s.orders, 1))
				target.Stop(0)
			}
		})
	}
}

func TestAPointNeedsTheVersionOfRecordsFromTheFirstUseOfAStore(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		store, err := kv.Open(s.Ctx, s.Current(), "s", kv.Config{})
		require.NoError(s, err)
		commit := func(op kv.Op) Point {
			s.OK(store.Commit(s.Ctx, op))
			s.sync()
			return s.find(Query{})
		}
		unused := commit(kv.Put("a", nil))
		first := commit(kv.Produce("t", stele.Record{}))
		later := commit(kv.Put("b", nil))

		old := feature.Start(s.TB, 1, func(c *stele.Config) { c.MaxVersion = since.StoreRecords - 1 })
		for _, p := range []Point{first, later} {
			_, err = Restore(s.Ctx, old.Current(), s.store, p, backup.RestoreConfig{})
			require.ErrorAs(s, err, new(*stele.ClusterVersionError))
		}
		s.OK(Restore(s.Ctx, old.Current(), s.store, unused, backup.RestoreConfig{}))
	})
}
