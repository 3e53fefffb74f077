package storage_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/platform"
	"github.com/stelelog/stele/storage"
)

// The lock applies to every path that leads to the directory.
func TestADirectoryIsLockedUnderAllItsNames(t *testing.T) {
	platform.NeedUnix(t, "symbolic links")
	base := t.TempDir()
	dir := filepath.Join(base, "a")
	require.NoError(t, os.Mkdir(dir, 0o755))
	require.NoError(t, os.Symlink(dir, filepath.Join(base, "link")))
	t.Chdir(base)
	open := func(dir string) (*storage.Store, error) {
		return storage.Open(storage.Config{Dir: dir, Name: "n", Cluster: "c", JournalFileSize: 64 << 10})
	}
	names := []string{dir, "a", "link", base + "/link/../a/./", base + "//a"}
	for _, name := range names {
		s, err := open(name)
		require.NoError(t, err, name)
		for _, other := range names {
			_, err := open(other)
			require.ErrorIs(t, err, storage.ErrLocked, "%s beside %s", other, name)
		}
		_, err = s.CreateTopicDir("orders", storage.Incarnation{1})
		require.NoError(t, err)
		require.True(t, filepath.IsAbs(s.Dir()))
		require.NoError(t, s.Close())
	}
}
