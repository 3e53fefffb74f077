package archive

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/backup"
)

// restoredBeside returns a cluster that was restored from the store of s, and archives to it.
func (s *site) restoredBeside() *site {
	s.Helper()
	other := newSite(feature.Start(s.TB, 1), s.store, s.cfg)
	require.NoError(s, RestoreOnce(s.Ctx, other.Current(), s.store, Query{}, backup.RestoreConfig{}))
	other.archive(0, other.Node(0))
	other.sync()
	return other
}

func TestCopyWithTheFlagsOfProductionIsNoticed(t *testing.T) {
	run(t, 1, Config{}, func(production *site) {
		production.put("a")
		production.sync()
		staging := production.restoredBeside()
		staging.put("test")
		time.Sleep(inspectEvery)

		shared := production.listed("archive_shared")
		require.Len(production, shared, 1)
		require.Contains(production, shared[0].Detail, "another has written "+staging.status().History)
		_, err := Find(production.Ctx, production.store, Query{})
		require.ErrorIs(production, err, ErrAmbiguous, "although production is idle")
		time.Sleep(2 * inspectEvery)
		require.Len(staging, staging.listed("archive_shared"), 1)
	})
}

func TestNeitherAPredecessorNorAnUnfinishedHistoryIsARival(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.put("a")
		s.sync()
		s.Kill(0)
		s = s.restoredBeside()
		later := time.Now().Add(time.Second)
		require.NoError(s, s.store.Create(s.Ctx, markersPrefix+historyName(later, 1), marker{s.status().History, later}.encode()))
		time.Sleep(2*inspectEvery + time.Second)
		require.Empty(s, s.listed("archive_shared"))
	})
}

func TestMarkerIsWrittenAgain(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.Kill(0)
		s = s.restoredBeside()
		history, c := s.status().History, s.archivers[0].engine.store
		want, err := c.marker(s.Ctx, history)
		require.NoError(s, err)
		for _, damage := range []func([]byte) []byte{remove, invertMiddle} {
			s.store.Change(markersPrefix+history, damage)
			time.Sleep(inspectEvery + time.Second)
			got, err := c.marker(s.Ctx, history)
			require.NoError(s, err)
			require.Equal(s, want.replaces, got.replaces)
			require.Equal(s, history, s.find(Query{}).History)
			require.Contains(s, s.status().Break, "written again")
		}
	})
}
