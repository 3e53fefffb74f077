package archive

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/topic/backup"
)

// Each test here repeats a way in which another system has lost archived data, and names the report.

// redpanda#8959: after a restart, an idle partition's manifest stayed behind its data.
func TestRestartArchivesAnIdlePartition(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.put("a")
		s.Kill(0)
		s.Restart(0)
		s.WaitReady()
		s.archive(0, s.Node(0))
		time.Sleep(3 * time.Second)
		require.Equal(s, "a", s.scanned(Query{}, "t"))

		s.archivers[0].Close()
		s.archive(0, s.Node(0))
		s.sync()
		require.EqualValues(s, 2, s.status().Point, "a new writer does not repeat a point")
	})
}

// redpanda#9620: a segment that was listed twice was deleted as its own predecessor.
func TestPartsOfARepeatedAttemptAreDeletedAlone(t *testing.T) {
	run(t, 1, brief, func(s *site) {
		s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
			if r.Is("create", "/points/") && len(s.store.Keys("point-parts")) < 2 {
				return bucket.ErrDown
			}
			return do()
		})
		s.Write("t", 0, large(3)...)
		s.sync()
		s.Until("the first attempt is deleted", func() bool { return s.store.Requests("delete") > 0 })
		require.Len(s, s.store.Keys("point-parts"), 1)
		s.verify()
	})
}

// redpanda#4624: a segment was deleted during its upload.
func TestBaseOfAReplacedWriterIsNeverCommittedWithoutItsParts(t *testing.T) {
	run(t, 1, brief, func(s *site) {
		s.Write("t", 0, large(3)...)
		arrived, release := s.delay("create", "/bases/")
		<-arrived
		s.archivers[0].Close()
		parts := s.store.Keys("base-parts")
		require.Len(s, parts, 1)
		history, n := s.status().History, s.status().Point
		s.archive(0, s.Node(0))
		s.Until("its part is deleted", func() bool { return len(s.store.Keys(parts[0])) == 0 })
		release()
		m, err := s.archivers[0].engine.store.manifest(s.Ctx, basesOf(history), n)
		require.NoError(s, err)
		require.True(s, m.abandoned())
		require.Equal(s, "large large large", s.scanned(Query{Number: n}, "t"))
		s.verify()
	})
}

// litestream#781: after a restore, numbering restarted and nothing was backed up.
func TestRestoredClusterIsArchivedAndRestoredAgain(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		var times []time.Time
		for _, word := range []string{"a", "b"} {
			s.put(word)
			s.sync()
			s.Kill(0)
			time.Sleep(time.Second)
			times = append(times, time.Now())
			s = newSite(feature.Start(s.TB, 1), s.store, Config{})
			require.NoError(s, RestoreOnce(s.Ctx, s.Current(), s.store, Query{}, backup.RestoreConfig{}))
			s.archive(0, s.Node(0))
		}
		s.put("c")
		s.sync()
		require.Equal(s, "a b c", s.scanned(Query{}, "t"))
		require.Equal(s, "a", s.scanned(Query{Before: times[0]}, "t"))
		histories, err := Histories(s.Ctx, s.store)
		require.NoError(s, err)
		require.Len(s, histories, 3)
	})
}

// litestream#771 and #1084: cleanup made earlier times impossible to restore.
func TestEveryTimeWithinKeepStaysRestorable(t *testing.T) {
	run(t, 1, brief, func(s *site) {
		began := time.Now()
		for i := 1; i <= 27; i++ {
			s.busy(10 * time.Second)
			for back := 0; back <= min(i-1, 6); back++ {
				at := began.Add(time.Duration(i-back)*10*time.Second - time.Second)
				require.Equal(s, feature.Count(0, i-back), s.scanned(Query{Before: at}, "t"), "%d steps before step %d", back, i)
			}
		}
		_, err := Find(s.Ctx, s.store, Query{Before: began.Add(time.Minute)})
		require.ErrorIs(s, err, ErrNoPoint, "old points are deleted")
		require.LessOrEqual(s, len(s.store.Keys("/bases/")), 4)
		require.Equal(s, feature.Count(0, 27), s.restored(Query{}, "t"))
		s.verify()
	})
}

// litestream#1270: cleanup removed a file from a running restore.
func TestCleanupSparesARunningRestoreOrFailsIt(t *testing.T) {
	run(t, 1, brief, func(s *site) {
		s.busy(time.Minute)
		p, c := s.find(Query{Number: 2}), s.archivers[0].engine.store
		slow, err := NewReader(s.Ctx, s.store, p)
		require.NoError(s, err)
		slower, err := NewReader(s.Ctx, s.store, p)
		require.NoError(s, err)
		s.busy(time.Minute + 50*time.Second) // the point has been older than Keep for longer than Keep
		s.OK(backup.Verify(slow))

		s.Until("the point is deleted", func() bool { _, err := c.manifest(s.Ctx, pointsOf(p.History), 1); return err != nil })
		_, err = backup.Restore(s.Ctx, s.Current(), backup.RestoreConfig{Rename: map[string]string{"t": "copy"}}, slower)
		require.ErrorContains(s, err, "/points/00000000000000000001")
		require.ErrorIs(s, feature.ErrOf(s.Current().DescribeTopic(s.Ctx, "copy")), stele.ErrTopicNotFound)
		require.NoError(s, slow.Close())
		require.NoError(s, slower.Close())
	})
}

// litestream#234 and #1172: listing dominated the bill.
func TestAPointCostsOneRequest(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		time.Sleep(15 * time.Second)
		var lists atomic.Int32
		s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
			if r.Op == "list" && r.Key != markersPrefix {
				lists.Add(1)
			}
			return do()
		})
		creates, all := s.store.Requests("create"), s.store.Requests("")
		s.busy(2 * time.Minute)
		require.Zero(s, lists.Load(), "no listing grows with the points")
		require.Equal(s, creates+12, s.store.Requests("create"))
		// Each minute, the writer reads its marker and lists the others, and each member reads the last point.
		require.Equal(s, all+12+2*3, s.store.Requests(""))
	})
}

// litestream.io#36: refused deletions went unreported.
func TestRefusedDeletionIsReported(t *testing.T) {
	run(t, 1, brief, func(s *site) {
		s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
			if r.Op == "delete" {
				return bucket.ErrDown
			}
			return do()
		})
		s.busy(10 * time.Second)
		time.Sleep(4 * time.Minute)
		require.Contains(s, s.status().Upkeep, "delete old objects")
		require.Empty(s, s.status().Failure)
		s.store.SetFault(nil)
		time.Sleep(30 * time.Second)
		require.Empty(s, s.status().Upkeep)
		require.Len(s, s.store.Keys("/points/"), 1)
	})
}

// slatedb#352 and #1622: cleanup removed a fence, so a stale writer succeeded.
func TestStalledWriterCannotReuseADeletedName(t *testing.T) {
	run(t, 1, brief, func(s *site) {
		s.put("0")
		arrived, release := s.delay("create", "/points/")
		<-arrived
		s.archivers[0].Close()
		s.archive(0, s.Node(0))
		s.busy(4 * time.Minute)
		require.Empty(s, s.store.Keys("/points/00000000000000000002"))
		release()
		require.Len(s, s.store.Keys("/points/00000000000000000002"), 1)
		_, err := Find(s.Ctx, s.store, Query{Number: 2})
		require.ErrorIs(s, err, backup.ErrChain)
		require.Equal(s, s.Text("t"), s.scanned(Query{}, "t"))
		s.verify()
	})
}

// The same for a writer that keeps its claim, as that of a suspended copy of the cluster does.
func TestWriterNoticesThatItsLastPointIsGone(t *testing.T) {
	run(t, 1, brief, func(s *site) {
		history := s.status().History
		s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
			if r.Is("create", history+"/points/") {
				s.store.Change(pointsOf(history).manifest(1), remove)
				s.SetClock(0, time.Hour)
				time.Sleep(5 * time.Second)
			}
			return do()
		})
		s.put("a")
		s.sync()
		require.Contains(s, s.status().Break, "lacks point 1")
		require.Equal(s, "a", s.scanned(Query{History: s.status().History}, "t"))
	})
}

func TestLatePointOfAReplacedWriterIsContinued(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.put("a")
		arrived, release := s.delay("create", "/points/")
		<-arrived
		s.archivers[0].Close()
		s.put("b")
		var late atomic.Bool
		s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
			if r.Is("create", "/points/") && !late.Swap(true) {
				release()
			}
			return do()
		})
		s.archive(0, s.Node(0))
		s.sync()
		require.Equal(s, "a", s.scanned(Query{Number: 2}, "t"))
		require.Equal(s, "a b", s.scanned(Query{Number: 3}, "t"))
		require.Zero(s, s.status().Breaks)
	})
}

// pulsar#17516: metadata named offloaded data that could not be read.
func TestBaseWithoutItsPartsReplacesNothing(t *testing.T) {
	run(t, 1, brief, func(s *site) {
		s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
			if r.Is("create", "base-parts") {
				return nil // and the store drops it
			}
			return do()
		})
		s.Write("t", 0, large(3)...)
		time.Sleep(4 * time.Minute)
		require.NotEmpty(s, s.store.Keys("/bases/"))
		require.Equal(s, "large large large", s.scanned(Query{}, "t"))
		_, _, err := Verify(s.Ctx, s.store, "")
		require.ErrorContains(s, err, "lacks parts")
	})
}

func TestDeletedPointIsReportedAndReplacedByABase(t *testing.T) {
	run(t, 1, brief, func(s *site) {
		s.busy(20 * time.Second)
		s.store.Change(s.store.Keys("/points/")[1], remove)
		require.ErrorIs(s, feature.ErrOf(Find(s.Ctx, s.store, Query{})), backup.ErrChain)
		time.Sleep(25 * time.Second)
		require.Contains(s, s.status().Break, "lacks point 2")
		require.Equal(s, "0 1", s.scanned(Query{}, "t"))
	})
}

// pulsar#21737: a read failed as the local copy was removed.
func TestSlowBaseKeepsItsRecordsWhilePointsContinue(t *testing.T) {
	longtest.SkipSlow(t)
	run(t, 1, brief, func(s *site) {
		for range 9 { // more than the writer buffers
			s.Write("t", 0, large(8)...)
		}
		s.sync()
		slow := make(chan struct{})
		s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
			if r.Is("create", "base-parts") {
				<-slow
			}
			return do()
		})
		s.Until("a base begins", func() bool { return s.status().Point == 3 })
		s.put("a")
		s.sync()
		require.ErrorIs(s, s.Current().DeleteRecords(s.Ctx, stele.TopicPartition{Topic: "t"}, 72), stele.ErrRecordsHeld)
		close(slow)
		s.Until("it ends", func() bool { return s.Current().DeleteRecords(s.Ctx, stele.TopicPartition{Topic: "t"}, 72) == nil })
		s.sync()
		require.Len(s, s.store.Keys("/bases/"), 1)
		require.Equal(s, "a", s.restored(Query{}, "t"))
		require.Len(s, s.scanned(Query{Number: 3}, "t"), 72*len("large ")-1)
	})
}

// rqlite#1561: an automatic restore replaced existing data.
func TestRestoreAtStartReplacesNothing(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.put("a")
		require.ErrorIs(s, RestoreOnce(s.Ctx, s.Current(), s.store, Query{}, backup.RestoreConfig{}), backup.ErrNotEmpty)
		require.Equal(s, "a", s.Text("t"))

		f := feature.Start(s.TB, 1)
		require.ErrorIs(s, RestoreOnce(f.Ctx, f.Current(), new(bucket.Memory), Query{}, backup.RestoreConfig{}), ErrNoPoint)
		require.NoError(s, RestoreOnce(f.Ctx, f.Current(), s.store, Query{Number: 1}, backup.RestoreConfig{}))
		f.Write("t", 0, feature.Words("new")...)
		s.store.SetFault(bucket.Down)
		require.NoError(s, RestoreOnce(f.Ctx, f.Current(), s.store, Query{}, backup.RestoreConfig{}))
		require.Equal(s, "new", f.Text("t"))
	})
}
