package kv_test

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/kv"
)

func fillDisks(f *feature.Fixture) {
	for i := range f.Len() {
		f.FillDisk(i)
	}
	virtual.Sleep(10 * time.Second) // until the heartbeats have reported it
}

func TestKeysAreRemovedOnFullDisks(t *testing.T) {
	for _, from := range []string{"member", "client"} {
		t.Run(from, func(t *testing.T) {
			feature.Run(t, 3, func(f *feature.Fixture) {
				s := open(f.TB.(*testing.T), f.Node(0), kv.Config{})
				revision := s.commit(kv.Put("a", nil), kv.Put("b", nil), kv.Put("c1", nil), kv.Put("c2", nil), kv.Put("kept", nil))
				s.commit(kv.Put("expiring", nil).WithTTL(time.Minute))
				fillDisks(f)

				// Neither of these has a producer ID yet.
				f.Stop(0)
				f.Restart(0)
				node := f.Node(0)
				if from == "client" {
					node = f.Connect()
				}
				s = open(s.t, node, kv.Config{})

				// The program keeps writing, with more than the store lets wait.
				writing, stop := context.WithCancel(f.Ctx)
				var writers sync.WaitGroup
				for range 12 {
					writers.Go(func() { _, _ = s.Put(writing, "refused", megabyte) })
				}
				virtual.Sleep(time.Second)

				soon := f.Within(5 * time.Second)
				require.NoError(f, s.Delete(soon, "a"))
				require.NoError(f, s.DeleteIf(soon, "b", revision))
				f.OK(s.DeletePrefix(soon, "c"))
				stop()
				writers.Wait()

				_, err := s.Commit(f.Ctx, kv.Delete("kept"), kv.Put("refused", nil))
				require.ErrorAs(f, err, new(*stele.DiskFullError), "a deletion does not take a put with it")

				virtual.Sleep(time.Minute)
				require.Equal(f, []string{"kept="}, s.all(""))
			})
		})
	}
}

func TestAPutWithAnUnknownOutcomeDoesNotUndoALaterDeletion(t *testing.T) {
	feature.Run(t, 1, func(f *feature.Fixture) {
		client := f.Connect()
		s := open(f.TB.(*testing.T), client, kv.Config{})
		s.put("key", "first")

		f.CutClient(client, 0)
		_, err := s.Put(f.Within(time.Second), "key", []byte("late"))
		require.Equal(f, stele.OutcomeUnknown, stele.OutcomeOf(err), "%v", err)
		virtual.Sleep(15 * time.Second)
		f.FillDisk(0)
		f.Heal()
		virtual.Sleep(5 * time.Second)

		// This put is not in doubt. Its error must not be that of the producer which the deletion closes.
		waiting := make(chan error)
		go func() { waiting <- errOf(s.Put(f.Ctx, "other", nil)) }()

		require.NoError(f, s.Delete(f.Ctx, "key"))
		require.ErrorAs(f, <-waiting, new(*stele.DiskFullError))

		f.FreeDisk(0)
		virtual.Sleep(time.Minute)
		require.ErrorIs(f, errOf(s.Get(f.Ctx, "key")), kv.ErrNotFound)
		s.put("other", "")
	})
}

func TestAKeyIsNotServedLongAfterItsExpiry(t *testing.T) {
	// Up to cluster version 11, a full disk prevents the removal.
	feature.Run(t, 1, func(f *feature.Fixture) {
		s := open(f.TB.(*testing.T), f.Node(0), kv.Config{})
		s.commit(kv.Put("expiring", nil).WithTTL(time.Minute), kv.Put("lasting", nil).WithTTL(time.Hour))
		f.FillDisk(0)

		virtual.Sleep(70 * time.Second)
		f.OK(s.Get(f.Ctx, "expiring"))

		virtual.Sleep(time.Minute)
		_, err := s.Get(f.Within(5*time.Second), "expiring")
		require.ErrorContains(f, err, "has expired")
		require.Equal(f, stele.OutcomeRetry, stele.OutcomeOf(err))
		f.OK(s.Get(f.Ctx, "lasting"))
		f.OK(s.List(f.Ctx, "", kv.ListConfig{}))

		f.FreeDisk(0)
		require.ErrorIs(f, errOf(s.Get(f.Ctx, "expiring")), kv.ErrNotFound)
	}, func(cfg *stele.Config) { cfg.MaxVersion = 11 })
}

func TestStaleReadsServeAnOverdueKeyWithoutAMajority(t *testing.T) {
	feature.Run(t, 3, func(f *feature.Fixture) {
		s := open(f.TB.(*testing.T), f.Node(0), kv.Config{StaleReads: true})
		s.commit(kv.Put("expiring", nil).WithTTL(15 * time.Second))
		virtual.Sleep(10 * time.Second)
		f.Kill(1)
		f.Kill(2)

		virtual.Sleep(90 * time.Second)
		f.OK(s.Get(f.Within(5*time.Second), "expiring"))
	})
}

// withDefaultSegments runs test with a cluster whose segments are larger than its stores.
func withDefaultSegments(t *testing.T, nodes int, test func(*testing.T, *testcluster.Cluster)) {
	configure := func(c *stele.Config) {
		c.NoRebalance = true
		c.JournalBytes = 1 << 20
		c.SegmentBytes = 0
		c.MemoryBytes = 128 << 20 // for small memtables
		c.DiskReserve = 24 << 20
	}
	testcluster.Run(t, testcluster.Options{Nodes: nodes, Config: configure, NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		c.StartAll()
		c.Sleep(20 * time.Second) // for the ballast
		test(c.T, c)
	})
}

// fillDisk writes keys that begin with "key" until the disk stays full, and returns their number.
func (u user) fillDisk() (keys int) {
	random := rand.NewChaCha8([32]byte{})
	value := make([]byte, 64<<10)
	for failures := 0; failures < 4; {
		_, _ = random.Read(value) // never fails
		if _, err := u.Put(u.ctx, fmt.Sprint("key", keys), value); err != nil {
			require.ErrorAs(u.t, err, new(*stele.DiskFullError))
			failures++
			continue
		}

		keys++
		failures = 0
		virtual.Sleep(20 * time.Millisecond) // so that the node's checks keep up
	}
	return keys
}

func TestDeletingFromAStoreThatHasFilledTheDiskFreesIt(t *testing.T) {
	for name, c := range map[string]struct{ nodes, step int }{
		"all keys":         {1, 1},
		"every second key": {1, 2},
		"three nodes":      {3, 2},
	} {
		t.Run(name, func(t *testing.T) {
			if c.nodes > 1 || c.step == 1 {
				longtest.SkipSlow(t)
			}

			withDefaultSegments(t, c.nodes, func(t *testing.T, cluster *testcluster.Cluster) {
				s := open(t, cluster.Node(0), kv.Config{HistoryBytes: 1 << 20})
				for i := range c.nodes {
					cluster.Fill(i, 52<<20)
				}
				keys := s.fillDisk()

				kept := keys
				for i := 0; i < keys; i += c.step {
					require.NoError(t, s.Delete(s.ctx, fmt.Sprint("key", i)))
					kept--
				}

				cluster.Sleep(time.Minute)
				for i := range c.nodes {
					require.False(t, cluster.Node(i).Status().Disk.Full, "%+v", cluster.Node(i).Status().Disk)
					require.EqualValues(t, kept, statusOf(cluster.Node(i)).Items)
				}
				s.put("more", "")
			})
		})
	}
}

func TestASnapshotThatDoesNotFitIsNotBegun(t *testing.T) {
	withDefaultSegments(t, 1, func(t *testing.T, c *testcluster.Cluster) {
		s := open(t, c.Node(0), kv.Config{})
		s.fillRandomly(7, 1<<20, 0)
		c.Sleep(time.Second)

		// With its history, the snapshot takes 18 MiB. The disk has 12 MiB beside the rest of its reserve.
		c.Fill(0, 24<<20)
		s.fillRandomly(2, 1<<20, 0)
		c.Sleep(2 * time.Minute)
		require.False(t, c.Node(0).Status().Disk.Full)
		require.Zero(t, statusOf(c.Node(0)).Snapshots)
		require.Contains(t, fmt.Sprint(c.Node(0).Problems(s.ctx)), "does not fit")

		c.Member(0).FS.SetSize(0)
		c.EventuallyLong(func() bool { return statusOf(c.Node(0)).Snapshots == 1 }, "the snapshot is taken")
	})
}

// topicBytes returns the size of the logs of all nodes.
func topicBytes(c *testcluster.Cluster) (size int64) {
	for i := range c.Size() {
		for _, p := range c.Node(i).Status().Partitions {
			size += p.LogBytes
		}
	}
	return size
}

func TestTheTopicOfAStoreAtRestIsCompacted(t *testing.T) {
	t.Run("one node", func(t *testing.T) { testCompactionAtRest(t, 1) })
	t.Run("the snapshots are on another node", func(t *testing.T) {
		longtest.SkipSlow(t)
		testCompactionAtRest(t, 2)
	})
}

func testCompactionAtRest(t *testing.T, nodes int) {
	withDefaultSegments(t, nodes, func(t *testing.T, c *testcluster.Cluster) {
		s := open(t, c.Node(0), kv.Config{Replicas: 1, HistoryBytes: 1 << 20})
		snapshots := func() (sum uint64) {
			for i := range nodes {
				sum += statusOf(c.Node(i)).Snapshots
			}
			return sum
		}

		for range 26 {
			s.fillRandomly(8, 128<<10, 0)
			c.Sleep(10 * time.Millisecond)
		}
		c.Sleep(time.Second)
		require.Len(t, c.Node(0).Status().Partitions, 2/nodes)
		burst := snapshots()

		// A busy store keeps its segments, and the snapshot to fall back on.
		for range 13 {
			s.fillRandomly(2, 128<<10, 0)
			c.Sleep(10 * time.Second)
		}
		require.Equal(t, burst, snapshots())
		require.Greater(t, topicBytes(c), int64(32<<20))

		// Light use does not keep it from resting, and one compaction is enough.
		for range 8 {
			s.put("light", "use")
			c.Sleep(time.Minute)
		}
		require.Equal(t, burst+1, snapshots())
		require.Less(t, topicBytes(c), int64(4<<20))

		// What is left rebuilds the store.
		want := s.all("key0")
		var file bytes.Buffer
		require.NoError(t, errOf(backup.Write(t.Context(), c.Node(0), &file, backup.Config{})))
		require.NoError(t, c.Node(0).DeleteTopic(t.Context(), s.Topic()))
		require.NoError(t, errOf(backup.Restore(t.Context(), c.Node(0), backup.RestoreConfig{}, &file)))
		require.Equal(t, want, open(t, c.Node(0), kv.Config{}).all("key0"))
	})
}

func TestAStoreAtRestTakesAtMostFourTimesItsSize(t *testing.T) {
	longtest.Skip(t)
	const (
		valueBytes = 64 << 10
		keys       = 250 << 20 / valueBytes
	)

	for name, c := range map[string]struct {
		liveMiB int64
		use     func(s user)
	}{
		"emptied": {0, func(s user) {
			s.fillRandomly(keys, valueBytes, 0)
			require.NoError(s.t, errOf(s.DeletePrefix(s.ctx, "key")))
		}},
		"overwritten": {25, func(s user) {
			for range 10 {
				s.fillRandomly(keys/10, valueBytes, 0)
			}
		}},
		"full": {250, func(s user) { s.fillRandomly(keys, valueBytes, 0) }},
	} {
		t.Run(name, func(t *testing.T) {
			withDefaultSegments(t, 1, func(t *testing.T, cluster *testcluster.Cluster) {
				c.use(open(t, cluster.Node(0), kv.Config{}))
				cluster.Close(0)
				cluster.StartAll()
				cluster.Sleep(40 * time.Minute)

				total := storeBytes(t, cluster.Member(0).FS)
				t.Logf("%d MiB, of which the topic has %d", total>>20, topicBytes(cluster)>>20)
				require.LessOrEqual(t, total>>20, 4*c.liveMiB+100)
			})
		})
	}
}
