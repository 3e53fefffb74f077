package archive

import (
	"os"
	"path"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/bucket"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// litter puts other programs' files into every folder of the store, and returns their keys.
func (s *site) litter() (added []string) {
	for _, key := range append(s.store.Keys(""), markersPrefix+"none") {
		folder, name := path.Split(key)
		for _, other := range []string{".DS_Store", "Thumbs.db", "README", "._" + name, name + ".bak", name + " (1)", "@eaDir/" + name} {
			if s.store.Create(s.Ctx, folder+other, []byte("other")) == nil {
				added = append(added, folder+other)
			}
		}
	}
	return added
}

func TestOtherProgramsFilesAreIgnored(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		s := newCluster(t, "shop", 1, new(bucket.Memory))
		s.litter()
		require.NoError(t, Init(s.Ctx, s.store, "shop"))
		require.NoError(t, s.auto())
		s.save("a")
		require.Zero(t, s.status().Breaks)

		old := s.status().History
		added := s.litter()
		s.verify()
		s = s.replaced()
		require.NoError(t, s.auto())
		s.save("b")
		require.Equal(t, "a b", s.Text("t"))

		time.Sleep(replacedFor)
		require.NoError(t, s.deleteHistory(old))
		require.ErrorIs(t, s.deleteHistory(old), ErrNoPoint)
		require.Subset(t, s.store.Keys(""), added)

		// In a directory, a file in the place of a history's folder is an error, and not an empty folder.
		files := Dir(t.TempDir())
		for _, key := range s.store.Keys("") {
			data, err := s.store.Get(s.Ctx, key)
			require.NoError(t, err)
			name := filepath.Join(files.(*dir).root, key)
			require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o700))
			require.NoError(t, os.WriteFile(name, data, 0o600))
		}
		require.NoError(t, os.Mkdir(filepath.Join(files.(*dir).root, "2030-photos"), 0))
		_, _, err := Verify(s.Ctx, files, "")
		require.NoError(t, err)
	})
}

func TestOtherProgramsFilesDoNotMountADirectory(t *testing.T) {
	mount := t.TempDir()
	store := Dir(mount)
	require.NoError(t, Init(t.Context(), store, "shop"))

	require.NoError(t, os.RemoveAll(mount))
	require.NoError(t, os.MkdirAll(filepath.Join(mount, "lost+found"), 0o700))
	require.NoError(t, os.WriteFile(filepath.Join(mount, ".DS_Store"), nil, 0o600))
	require.ErrorContains(t, store.Create(t.Context(), "h/1", nil), "stele archive init")

	require.NoError(t, Init(t.Context(), Dir(mount), "shop"))
	require.NoError(t, store.Create(t.Context(), "h/1", nil))
}
