package archive

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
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
