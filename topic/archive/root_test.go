package archive

import (
	"context"
	"io/fs"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/backup"
)

// withPath is the store of a bucket's URL with a path.
type withPath struct {
	*bucket.Memory
	root Store
}

func (s withPath) BucketRoot() (Store, string) { return s.root, "s3://user:secret@backups" }

func (s *site) archiveTo(store Store) {
	s.Helper()
	a, err := Start(s.Ctx, s.Current(), store, s.cfg)
	require.NoError(s, err)
	s.archivers[0] = a
	s.Cleanup(a.Close)
}

func TestHistoryAtTheRootContinuesThere(t *testing.T) {
	run(t, 1, brief, func(s *site) {
		s.archivers[0].Close()
		history, path := s.status().History, withPath{new(bucket.Memory), s.store}
		s.archiveTo(path)
		s.busy(2 * time.Minute) // with a base and deletions
		s.sync()
		require.Equal(s, feature.Count(0, 12), s.scanned(Query{History: history}, "t"))
		require.Empty(s, path.Keys(history))
		require.Contains(s, s.status().Upkeep, "s3://backups: remove the path")

		for _, q := range []Query{{}, {History: history}} {
			err := RestoreOnce(s.Ctx, feature.Start(s.TB, 1).Current(), path, q, backup.RestoreConfig{})
			require.ErrorIs(s, err, ErrNoPoint)
			require.ErrorContains(s, err, "s3://backups has history "+history)
		}

		s.archivers[0].Close()
		s.archiveTo(s.store)
		s.sync()
		require.Empty(s, s.status().Upkeep, "the advice ends the problem")
		require.Equal(s, history, s.status().History)
	})
}

func TestNewClusterWritesBelowThePath(t *testing.T) {
	run(t, 1, Config{}, func(other *site) {
		other.save("foreign")
		s := newSite(feature.Start(other.TB, 1), new(bucket.Memory), Config{})
		path := withPath{s.store, other.store}
		s.Create("t", stele.TopicConfig{})
		s.archiveTo(path)
		s.save("own")
		require.Contains(s, s.status().Break, other.status().History, "it may have lost its disks")
		require.Empty(s, s.status().Upkeep)

		restored := feature.Start(s.TB, 1)
		require.NoError(s, RestoreOnce(s.Ctx, restored.Current(), path, Query{}, backup.RestoreConfig{}))
		require.Equal(s, "own", restored.Text("t"))
	})
}

func denied(context.Context, bucket.Request, func() error) error { return fs.ErrPermission }

// limitedTo returns the store of a URL with a path, for credentials that allow nothing outside it.
func limitedTo(path *bucket.Memory) withPath {
	root := new(bucket.Memory)
	root.SetFault(denied)
	return withPath{path, root}
}

func TestCredentialsForThePathStartANewCluster(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := newCluster(t, "shop", 1, new(bucket.Memory))
		path := limitedTo(s.store)

		began := time.Now()
		require.NoError(t, Init(s.Ctx, path, "shop"))
		require.Zero(t, time.Since(began), "a refusal is not repeated")

		require.NoError(t, RestoreAuto(s.Ctx, s.Current(), path, backup.RestoreConfig{}))
		s.Create("t", stele.TopicConfig{})
		s.archiveTo(path)
		s.save("a")
		require.Empty(t, s.status().Break, "the label says that the store is new")

		restored := s.replaced()
		require.NoError(t, RestoreAuto(restored.Ctx, restored.Current(), path, backup.RestoreConfig{}))
		require.Equal(t, "a", restored.Text("t"))
	})
}

// The cluster may be one of release 0.4.0 that has lost its disks.
func TestRootThatCannotBeListedIsReported(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		const hint = "s3://backups, where release 0.4.0"
		s := newCluster(t, "shop", 1, new(bucket.Memory))
		path := limitedTo(s.store)

		for _, q := range []Query{{}, {History: "20300101T000000Z-0000abcd"}} {
			_, err := Find(s.Ctx, path, q)
			require.ErrorIs(t, err, ErrNoPoint)
			require.ErrorIs(t, err, fs.ErrPermission)
			require.ErrorContains(t, err, hint)
			require.NotContains(t, err.Error(), "secret")
		}

		refused := newCluster(t, "shop", 1, s.store)
		err := RestoreAuto(s.Ctx, refused.Current(), path, backup.RestoreConfig{})
		require.ErrorIs(t, err, ErrLabel)
		require.ErrorContains(t, err, hint)

		s.Create("t", stele.TopicConfig{})
		s.archiveTo(path)
		s.save("a")
		require.Contains(t, s.status().Break, hint)
	})
}

// A cluster that was restored has found its data, so the root hides nothing from it.
func TestRestoredClusterNeedsNoAccessToTheRoot(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.save("a")
		restored := s.replaced()
		require.NoError(s, RestoreOnce(restored.Ctx, restored.Current(), s.store, Query{}, backup.RestoreConfig{}))

		restored.archiveTo(limitedTo(new(bucket.Memory)))
		restored.save("b")
		require.Empty(s, restored.status().Break)
	})
}

func TestOutageOfTheRootIsNotARefusal(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		root := new(bucket.Memory)
		require.NoError(t, root.Create(t.Context(), markersPrefix+"20300101T000000Z-0000abcd", []byte("marker")))
		path := withPath{new(bucket.Memory), root}

		root.SetFault(bucket.Down)
		require.ErrorIs(t, Init(t.Context(), path, "shop"), bucket.ErrDown)

		time.AfterFunc(readPatience/2, func() { root.SetFault(nil) })
		require.ErrorContains(t, Init(t.Context(), path, "shop"), "has history 20300101T000000Z-0000abcd")
	})
}

func TestArchiveMovesToAPathOnlyOnceThatIsLabeled(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.archivers[0].Close()
		old := s.status().History
		path := limitedTo(new(bucket.Memory))

		// The cluster cannot tell whether its history is at the root.
		s.archiveTo(path)
		s.put("a")
		time.Sleep(2 * time.Minute)
		require.Equal(s, old, s.status().History)
		require.Contains(s, s.status().Failure, "stele archive init")

		require.NoError(s, Init(s.Ctx, path, s.Current().Internals().Status().Cluster))
		s.sync()
		require.NotEqual(s, old, s.status().History)
		require.Contains(s, s.status().Break, old)
	})
}

func TestLostPointBelowThePathBeginsANewHistory(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.archivers[0].Close()
		old := s.status().History
		for _, key := range s.store.Keys(old + "/") {
			s.store.Change(key, func([]byte) []byte { return nil })
		}

		s.archiveTo(limitedTo(s.store))
		s.save("a")
		require.NotEqual(s, old, s.status().History)
	})
}
