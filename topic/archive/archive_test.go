package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
)

func TestRestoreBeforeAMistake(t *testing.T) {
	run(t, 3, Config{}, func(s *site) {
		began := time.Now()
		s.put("a b")
		s.Write("t", 0, large(3)...) // more than a manifest holds
		time.Sleep(11 * time.Second)
		mistake := time.Now()
		require.NoError(s, s.Current().DeleteTopic(s.Ctx, "t", stele.WithGrace(0)))
		s.Create("t", stele.TopicConfig{Partitions: 2})
		s.put("c")
		s.sync()
		require.Len(s, s.store.Keys("point-parts"), 1)

		require.Equal(s, "c", s.restored(Query{}, "t"))
		require.Equal(s, "a b large large large", s.restored(Query{Before: mistake}, "t"))
		require.Equal(s, "c", s.scanned(Query{}, "t"))
		require.Equal(s, "a b large large large", s.scanned(Query{Number: 2}, "t"))
		require.Zero(s, s.status().Breaks, "a recreated topic is no loss")
		_, err := Find(s.Ctx, s.store, Query{Before: began.Add(-time.Minute)})
		require.ErrorIs(s, err, ErrNoPoint)
		s.sync()
		want := s.status().Point
		for p, err := range Points(s.Ctx, s.store, "") {
			require.NoError(s, err)
			require.Equal(s, want, p.Number)
			want--
		}
		require.Zero(s, want)
		s.verify()
	})
}

func TestRestoreHasMatchingState(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		store, err := kv.Open(s.Ctx, s.Current(), "s", kv.Config{})
		require.NoError(s, err)
		q, err := s.Current().CreateQueue(s.Ctx, "t", "q", stele.QueueConfig{DeleteFinished: true})
		require.NoError(s, err)
		for _, word := range []string{"a", "b", "c"} {
			s.put(word)
			s.OK(store.Put(s.Ctx, "last", []byte(word)))
			if word != "c" {
				messages, err := q.Receive(s.Ctx, 1)
				require.NoError(s, err)
				require.NoError(s, q.Ack(s.Ctx, messages...))
			}
			time.Sleep(15 * time.Second)
		}
		require.NoError(s, s.Current().ResetGroup(s.Ctx, "g", "t", stele.FromEnd()))
		s.sync()
		require.Equal(s, "c", s.Text("t"))
		require.Equal(s, "a b c", s.scanned(Query{}, "t"), "finished tasks are archived before they are deleted")
		s.Stop(0)

		f := feature.Start(s.TB, 1)
		require.NoError(s, RestoreOnce(f.Ctx, f.Current(), s.store, Query{}, backup.RestoreConfig{}))
		require.Equal(s, "c", f.Text("t"))
		info, err := f.Current().DescribeGroup(f.Ctx, "g")
		require.NoError(s, err)
		require.EqualValues(s, 3, info.Partitions[0].Offset)
		q, err = f.Current().OpenQueue(f.Ctx, "t", "q")
		require.NoError(s, err)
		messages, err := q.Receive(f.Ctx, 10)
		require.NoError(s, err)
		require.Len(s, messages, 1)
		store, err = kv.Open(f.Ctx, f.Current(), "s", kv.Config{})
		require.NoError(s, err)
		entry, err := store.Get(f.Ctx, "last")
		require.NoError(s, err)
		require.Equal(s, "c", string(entry.Value))
	})
}

func TestIdleClusterWritesAndWakesNothing(t *testing.T) {
	metrics := prometheus.NewRegistry()
	run(t, 3, Config{}, func(s *site) {
		s.Create("idle", stele.TopicConfig{Partitions: 4})
		s.Write("idle", 1, feature.Words("x")...)
		s.OK(s.Current().CreateQueue(s.Ctx, "t", "q", stele.QueueConfig{}))
		s.OK(kv.Open(s.Ctx, s.Current(), "s", kv.Config{}))
		require.NoError(s, s.Current().ResetGroup(s.Ctx, "g", "idle", stele.FromEnd()))
		time.Sleep(25 * time.Second)
		asleep := func() float64 { return testcluster.Gathered(s.TB.(*testing.T), metrics, "stele_groups_asleep") }
		all, requests := asleep(), s.store.Requests("")
		require.Equal(s, testcluster.Gathered(s.TB.(*testing.T), metrics, "stele_groups")-3, all, "all but the metadata")
		fewest := func() float64 {
			s.sync()
			time.Sleep(200 * time.Millisecond)
			return asleep()
		}
		require.Equal(s, all, fewest())
		time.Sleep(20 * time.Second)
		require.Equal(s, requests, s.store.Requests(""))
		require.LessOrEqual(s, s.status().Age, 10*time.Second)

		s.Write("idle", 2, feature.Words("y")...)
		time.Sleep(2 * time.Second)
		require.Equal(s, all-3, fewest(), "only the replicas of the changed partition wake")
		require.Equal(s, "x y", s.scanned(Query{}, "idle"))
	}, func(c *stele.Config) { c.Metrics = metrics })
}

// churn creates topics that remove records as fast as they can, and gives each two.
func (s *site) churn() (q *stele.Queue) {
	s.Create("aged", stele.TopicConfig{Retention: stele.Retention{Age: time.Second}})
	s.Create("table", stele.TopicConfig{Compact: true, TombstoneAge: time.Second})
	q, err := s.Current().CreateQueue(s.Ctx, "t", "q", stele.QueueConfig{DeleteFinished: true})
	require.NoError(s, err)
	s.Write("table", 0, feature.Keyed("gone kept")...)
	return q
}

// removeAll writes records to the topics of churn, and has them removed as far as holds allow.
func (s *site) removeAll(q *stele.Queue) {
	s.Write("aged", 0, feature.Words("a b")...)
	s.Write("table", 0, stele.Record{Key: []byte("gone")})
	s.put("a b")
	messages, err := q.Receive(s.Ctx, 2)
	require.NoError(s, err)
	require.NoError(s, q.Ack(s.Ctx, messages...))
	for range 3 {
		s.Write("table", 0, feature.Keyed("kept")...)
		time.Sleep(5 * time.Second)
	}
}

func TestOutageHoldsRecordsAndStopsNoWrites(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.store.SetFault(bucket.Down)
		s.removeAll(s.churn()) // topics that the writer has never seen
		time.Sleep(time.Minute)
		err := s.Current().DeleteRecords(s.Ctx, stele.TopicPartition{Topic: "aged"}, 1)
		require.ErrorIs(s, err, stele.ErrRecordsHeld)
		require.ErrorContains(s, err, "the archive holds")
		require.ErrorIs(s, s.Current().CompactTopic(s.Ctx, "table"), stele.ErrRecordsHeld)
		require.ErrorContains(s, Sync(s.Within(5*time.Second), s.Current()), "503")
		status := s.status()
		require.Contains(s, status.Failure, "503")
		require.Greater(s, status.Age, time.Minute)

		s.store.SetFault(nil)
		s.sync()
		require.Equal(s, "a b", s.scanned(Query{}, "aged"))
		require.Equal(s, "a b", s.scanned(Query{}, "t"))
		require.Equal(s, "gone kept  kept kept kept", s.scanned(Query{}, "table"))
		s.Until("the hold ends", func() bool { return s.Text("aged")+s.Text("t") == "" && s.Text("table") == "kept" })
		status = s.status()
		require.Zero(s, status.Breaks)
		require.Empty(s, status.Failure)
	})
}

func TestRemovalsWaitForAPoint(t *testing.T) {
	run(t, 3, Config{Every: time.Hour}, func(s *site) {
		s.Create("table", stele.TopicConfig{Compact: true})
		s.Write("table", 0, feature.Keyed("k k")...)
		require.NoError(s, s.Current().CompactTopic(s.Ctx, "table"))
		s.put("a b c")
		require.NoError(s, s.Connect().DeleteRecords(s.Ctx, stele.TopicPartition{Topic: "t"}, 2))
		require.Equal(s, "k k", s.scanned(Query{}, "table"))
		require.Equal(s, "a b c", s.restored(Query{}, "t"))
		s.sync()
		require.Equal(s, "c", s.restored(Query{}, "t"))
	})
}

func TestLossAfterMaxHoldIsRecorded(t *testing.T) {
	run(t, 1, Config{Every: time.Second, MaxHold: 10 * time.Second}, func(s *site) {
		q := s.churn()
		s.sync()
		s.store.SetFault(bucket.Down)
		s.Write("table", 0, feature.Keyed("kept")...)
		time.Sleep(15 * time.Second)
		require.False(s, s.status().Holding)
		s.removeAll(q)
		s.Until("the records are removed", func() bool { return s.Text("aged")+s.Text("t") == "" && s.Text("table") == "kept" })
		s.put("c")
		time.AfterFunc(time.Second, func() { s.store.SetFault(nil) })
		require.ErrorIs(s, Sync(s.Ctx, s.Current()), backup.ErrGap)

		status := s.status()
		require.EqualValues(s, 4, status.Lost)
		require.EqualValues(s, 4, s.find(Query{Number: status.Point}).Lost)
		require.Contains(s, status.Break, "4 records")
		require.True(s, status.Holding)
		require.Equal(s, "kept", s.restored(Query{}, "table"), "the deleted key does not return")
		require.Equal(s, "c", s.restored(Query{}, "t"))
		s.verify()
	})
}

func TestShortDiskEndsTheHoldOnlyDuringAnOutage(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.put("a")
		s.FillDisk(0)
		time.Sleep(70 * time.Second)
		require.True(s, s.status().Holding)
		s.FreeDisk(0)
		s.store.SetFault(bucket.Down)
		s.put("b")
		time.Sleep(80 * time.Second)
		require.True(s, s.status().Holding)
		s.FillDisk(0)
		time.Sleep(5 * time.Second)
		require.NoError(s, s.Current().DeleteRecords(s.Ctx, stele.TopicPartition{Topic: "t"}, 2))
	})
}

func TestDisableEndsTheHold(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.archivers[0].Close()
		s.put("a")
		require.ErrorIs(s, s.Current().DeleteRecords(s.Ctx, stele.TopicPartition{Topic: "t"}, 1), stele.ErrRecordsHeld)
		require.NoError(s, Disable(s.Ctx, s.Current()))
		require.ErrorIs(s, Sync(s.Ctx, s.Current()), ErrOff)
		time.Sleep(3 * time.Second)
		require.NoError(s, s.Current().DeleteRecords(s.Ctx, stele.TopicPartition{Topic: "t"}, 1))

		// Sync reports only a loss that is found during the call, so the first point must not overtake it.
		s.store.SetFault(func(_ context.Context, _ bucket.Request, do func() error) error {
			time.Sleep(time.Millisecond)
			return do()
		})
		s.archive(0, s.Node(0))
		require.ErrorIs(s, Sync(s.Ctx, s.Current()), backup.ErrGap)
		require.EqualValues(s, 2, s.status().Point)
	})
}

func TestSyncFlushesEveryIngressOrNamesTheNode(t *testing.T) {
	run(t, 3, Config{}, func(s *site) {
		s.Partition(2)
		s.OK(s.Node(2).Accept(s.Ctx, "t", feature.Words("a")...))
		require.ErrorContains(s, Sync(s.Ctx, s.Current()), fmt.Sprintf("ingress of node %q", s.Node(2).Status().Name))
		s.Heal()
		s.sync()
		require.Equal(s, "a", s.scanned(Query{}, "t"))
	})
}

func TestAnotherNodeTakesOver(t *testing.T) {
	run(t, 3, Config{}, func(s *site) {
		first := s.writer()
		s.Via = (first + 1) % 3
		s.Kill(first)
		s.put("a")
		time.Sleep(15 * time.Second)
		require.Equal(s, "a", s.scanned(Query{}, "t"))

		s.archivers[s.writer()].Close()
		s.put("b")
		time.Sleep(3 * time.Second)
		require.Equal(s, "a b", s.scanned(Query{}, "t"))
		require.Zero(s, s.status().Breaks)
	})
}

func TestWriterThatCannotReachTheStoreResigns(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := newSite(feature.Start(t, 2), new(bucket.Memory), Config{})
		s.Create("t", stele.TopicConfig{})
		s.store.SetFault(bucket.Down)
		s.archive(0, s.Node(0))
		s.Until("it fails", func() bool { status, _ := Describe(s.Ctx, s.Current()); return status.Failure != "" })
		s.store = new(bucket.Memory)
		s.archive(1, s.Node(1))
		s.put("a")
		require.NoError(t, Sync(s.Within(time.Minute), s.Current()))
		require.Equal(t, "a", s.scanned(Query{}, "t"))
	})
}

func TestLostResponsesWriteEachPointOnce(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
			err := do()
			if r.Op != "create" {
				return err
			}
			return bucket.ErrDown
		})
		s.put("a")
		s.sync()
		require.Len(s, s.store.Keys("/points/"), 2)
		require.Equal(s, "a", s.scanned(Query{}, "t"))
		require.Zero(s, s.status().Breaks)
	})
}

func TestClonedClusterGetsAHistoryOfItsOwn(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 1, NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		s := newSite(feature.On(c.T, c.Node(0)), new(bucket.Memory), Config{})
		s.Create("t", stele.TopicConfig{})
		s.archive(0, c.Node(0))
		s.put("a")
		s.sync()
		disk, history := c.Member(0).FS.Image(simfs.Lucky), s.status().History
		s.put("original")
		s.sync()
		objects := s.store.Keys(history)
		s.archivers[0].Close()
		c.Close(0)

		cfg := c.Config(0)
		cfg.FS = disk
		node, err := stele.Open(s.Ctx, cfg)
		require.NoError(s, err)
		defer node.Abort()
		s.Use(node)
		s.archive(0, node)
		s.put("clone")
		s.sync()

		require.Contains(s, s.status().Break, "was not written by this cluster")
		require.Equal(s, objects, s.store.Keys(history))
		_, err = Find(s.Ctx, s.store, Query{})
		require.ErrorIs(s, err, ErrAmbiguous)
		require.Equal(s, "a original", s.scanned(Query{History: history}, "t"))
		require.Equal(s, "a clone", s.scanned(Query{History: s.status().History}, "t"))
	})
}

func TestForcedRecoveryStartsANewHistory(t *testing.T) {
	recovering := false
	run(t, 3, Config{}, func(s *site) {
		s.put("a")
		s.sync()
		s.Kill(0)
		s.Via = 1
		s.put("lost")
		time.Sleep(20 * time.Second)
		before := time.Now()
		s.Kill(1)
		s.Kill(2)
		recovering, s.Via = true, 0
		s.Restart(0)
		s.WaitReady()
		s.put("b")
		s.archive(0, s.Node(0))
		time.Sleep(10 * time.Second) // Sync would wait for the ingress of the lost members

		require.Contains(s, s.status().Break, "forced recovery")
		require.Equal(s, "a b", s.scanned(Query{}, "t"))
		require.Equal(s, "a lost", s.scanned(Query{Before: before}, "t"))
	}, func(c *stele.Config) {
		if recovering {
			testcluster.RecoverDir(t, *c)
		}
	})
}

func TestEmptyReplacementDoesNotHideTheHistory(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		history := s.status().History
		s.Stop(0)
		empty := newSite(feature.Start(s.TB, 1), s.store, Config{})
		require.Error(s, RestoreOnce(s.Ctx, empty.Current(), s.store, Query{}, backup.RestoreConfig{Replicas: 3}))
		empty.Create("t", stele.TopicConfig{})
		empty.archive(0, empty.Node(0))
		empty.sync()
		_, err := Find(s.Ctx, s.store, Query{})
		require.ErrorIs(s, err, ErrAmbiguous)
		require.ErrorContains(s, err, history)
		require.Contains(s, empty.status().Break, "was not restored, but the store has history "+history)
	})
}

func TestStartRefusesBadInput(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		store := new(bucket.Memory)
		for _, cfg := range []Config{{Every: -1}, {Every: 2 * time.Hour}, {Keep: time.Second}, {MaxHold: time.Second}} {
			require.ErrorAs(f, feature.ErrOf(Start(f.Ctx, f.Current(), store, cfg)), new(*stele.InvalidError))
		}
		require.ErrorAs(f, feature.ErrOf(Start(f.Ctx, f.Current(), nil, Config{})), new(*stele.InvalidError))
		require.ErrorAs(f, feature.ErrOf(Start(f.Ctx, f.Connect(), store, Config{})), new(*stele.MemberOnlyError))

		unsafe := func(_ context.Context, r bucket.Request, do func() error) error {
			if err := do(); !errors.Is(err, fs.ErrExist) {
				return err
			}
			return nil
		}
		store.SetFault(unsafe)
		require.ErrorIs(f, feature.ErrOf(Start(f.Ctx, f.Current(), store, Config{})), ErrUnsafeStore)

		store.SetFault(func(context.Context, bucket.Request, func() error) error { panic("broken") })
		s := newSite(f, store, Config{})
		s.Create("t", stele.TopicConfig{})
		s.archive(0, s.Node(0))
		require.ErrorAs(f, feature.ErrOf(Start(f.Ctx, f.Current(), store, Config{})), new(*stele.InvalidError))
		store.SetFault(unsafe)
		require.ErrorContains(f, Sync(f.Within(20*time.Second), f.Current()), "ignores conditional writes")
		require.Empty(f, store.Keys("/"))
	})
}

func TestErrorsOmitCredentials(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.store.SetFault(func(context.Context, bucket.Request, func() error) error {
			return errors.New(`Put "https://user:secret/1@store.test/b/k?sig=secret&x=1": refused`)
		})
		s.put("a")
		_, opened := Open(s.Ctx, "s4://key:secret@bucket?token=secret")
		for _, err := range []error{Sync(s.Within(10*time.Second), s.Current()), errors.New(s.status().Failure), feature.ErrOf(Find(s.Ctx, s.store, Query{})), opened} {
			require.NotContains(s, err.Error(), "secret")
			require.True(s, strings.Contains(err.Error(), `"https://store.test/b/k": refused`) || strings.Contains(err.Error(), `"s4://bucket"`), "%v", err)
		}
	})
}

func TestVerifyFindsDamage(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.Write("t", 0, large(3)...)
		s.sync()
		s.put("a")
		s.sync()
		s.archivers[0].Close()
		for _, key := range append(s.store.Keys("/point"), s.store.Keys("histories/")...) {
			var whole []byte
			s.store.Change(key, func(b []byte) []byte {
				whole = b
				return append(append([]byte{}, b[:len(b)-9]...), ^b[len(b)-9], 0, 0, 0, 0, 0, 0, 0, 0)
			})
			_, _, err := Verify(s.Ctx, s.store, "")
			require.ErrorIs(s, err, backup.ErrCorrupt, key)
			s.store.Change(key, remove)
			_, _, err = Verify(s.Ctx, s.store, "")
			if !strings.HasSuffix(key, "/00000000000000000003") { // nothing follows the last
				require.Error(s, err, key)
			}
			s.store.Change(key, func([]byte) []byte { return whole })
		}
		s.verify()
	})
}

func TestDir(t *testing.T) {
	store, err := Open(t.Context(), t.TempDir()+"/new/archive")
	require.NoError(t, err)
	bucket.Check(t, store, 100_000)
	require.ErrorIs(t, store.Create(t.Context(), "../outside", nil), fs.ErrInvalid)
	bucket.Check(t, new(bucket.Memory), 100)
}
