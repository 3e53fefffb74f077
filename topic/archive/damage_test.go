package archive

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/topic/backup"
)

// damaged calls test while an object is changed.
func (s *site) damaged(key string, change func([]byte) []byte, test func()) {
	var whole []byte
	s.store.Change(key, func(b []byte) []byte { whole = b; return change(b) })
	require.NotNil(s, whole, key)
	test()
	s.store.Change(key, func([]byte) []byte { return whole })
}

func TestDamagedBaseGivesWayToAnOlderChain(t *testing.T) {
	run(t, 1, brief, func(s *site) {
		s.Write("t", 0, large(3)...)
		s.Until("there is a base", func() bool { return len(s.store.Keys("/bases/")) > 0 })
		s.save("a")
		s.archivers[0].Close()
		require.NoError(s, Disable(s.Ctx, s.Current()))
		const want = "large large large a"
		part := s.store.Keys("base-parts")[0]
		for _, change := range []func([]byte) []byte{remove, invertMiddle, invertAt(8), firstHalf} {
			s.damaged(part, change, func() {
				require.Equal(s, want, s.restored(Query{}, "t"))
				require.Equal(s, want, s.scanned(Query{}, "t"))
			})
		}
		s.damaged(s.store.Keys("point-parts")[0], invertMiddle, func() {
			require.Equal(s, want, s.restored(Query{}, "t"), "the base needs no earlier point")
		})
		s.damaged(part, invertMiddle, func() {
			next := feature.Start(s.TB, 1)
			s.damaged(s.store.Keys("point-parts")[0], invertMiddle, func() {
				err := RestoreOnce(s.Ctx, next.Current(), s.store, Query{}, backup.RestoreConfig{})
				require.ErrorIs(s, err, backup.ErrCorrupt)
				require.ErrorContains(s, err, "name a point before the damage")
			})
			require.NoError(s, RestoreOnce(s.Ctx, next.Current(), s.store, Query{}, backup.RestoreConfig{}))
			require.Equal(s, want, next.Text("t"))
		})
	})
}

func TestDamageBlocksOnlyTheRestoresThatNeedIt(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.save("a")
		old := s.status().History
		s, err := s.loseDisks(Query{})
		require.NoError(s, err)
		s.save("b", "c")
		between := time.Now()
		s.save("d", "e", "f")
		history, last := s.status().History, s.status().Point
		s.archivers[0].Close()

		for _, key := range append(s.store.Keys(old), markersPrefix+history, originKey(history)) {
			for _, change := range []func([]byte) []byte{remove, invertMiddle} {
				s.damaged(key, change, func() { require.Equal(s, "a b c d e f", s.scanned(Query{}, "t"), key) })
			}
		}
		s.damaged(pointsOf(history).manifest(last), invertMiddle, func() {
			_, err := Find(s.Ctx, s.store, Query{})
			require.ErrorIs(s, err, backup.ErrCorrupt, "no earlier point is taken instead")
			require.ErrorContains(s, err, history+"@NUMBER")
			require.Equal(s, "a b c d e", s.scanned(Query{Number: last - 1}, "t"))
			require.Equal(s, "a b c", s.scanned(Query{Before: between.Add(-time.Millisecond)}, "t"))
			require.ErrorIs(s, feature.ErrOf(Find(s.Ctx, s.store, Query{Before: time.Now()})), backup.ErrCorrupt)
		})
		s.removeKeys(markersPrefix + history)
		s.removeKeys(originKey(history))
		require.ErrorIs(s, feature.ErrOf(Find(s.Ctx, s.store, Query{})), ErrAmbiguous, "the old history is not taken instead")
	})
}

func TestStoreMayListOnlyFolders(t *testing.T) {
	run(t, 1, Config{}, func(s *site) {
		s.save("a")
		s.store.SetFault(func(_ context.Context, r bucket.Request, do func() error) error {
			if r.Op == "list" && !strings.HasSuffix(r.Key, "/") {
				return errors.New("not a folder")
			}
			return do()
		})
		require.Equal(s, "a", s.scanned(Query{}, "t"))
	})
}

func TestDirFindsAHistoryWithoutItsMarker(t *testing.T) {
	store, history := Dir(t.TempDir()), historyName(time.Now(), 1)
	for _, key := range []string{pointsOf(history).manifest(1), "2-other/file", "other/file", "2"} {
		require.NoError(t, store.Create(t.Context(), key, nil))
	}
	c, err := newClient(store, 0)
	require.NoError(t, err)
	names, err := c.historyNames(t.Context())
	require.NoError(t, err)
	require.Equal(t, []string{history}, names)
}
