package storage

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/platform"
)

func modeOf(t *testing.T, path string) fs.FileMode {
	info, err := os.Stat(path)
	require.NoError(t, err)
	return info.Mode() &^ fs.ModeDir
}

func TestADataDirectoryIsPrivate(t *testing.T) {
	platform.NeedUnix(t, "file modes")
	open := func(fsys FS, dir string) {
		s, err := Open(Config{FS: fsys, Dir: dir, Name: "a", Cluster: "c"})
		require.NoError(t, err)
		require.NoError(t, s.Close())
	}

	for _, fsys := range []FS{DiskFS(), struct{ FS }{DiskFS()}} {
		dir := filepath.Join(t.TempDir(), "data")
		open(fsys, dir)
		require.Equal(t, fs.FileMode(0o700), modeOf(t, dir))

		for before, after := range map[fs.FileMode]fs.FileMode{
			0o755:                 0o700,
			0o777:                 0o700,
			0o711:                 0o700,
			0o750:                 0o750,
			0o770:                 0o770,
			0o775 | fs.ModeSetgid: 0o770 | fs.ModeSetgid,
		} {
			require.NoError(t, os.Chmod(dir, before))
			open(fsys, dir)
			require.Equal(t, after, modeOf(t, dir), "from %v", before)
		}
	}
}

func TestAForeignDirectoryKeepsItsMode(t *testing.T) {
	platform.NeedUnix(t, "file modes")
	dir := t.TempDir()
	require.NoError(t, os.Chmod(dir, 0o755))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "notes.txt"), nil, 0o644))

	_, err := Open(Config{FS: DiskFS(), Dir: dir, Name: "a", Cluster: "c"})
	require.ErrorAs(t, err, new(*ForeignError))
	require.Equal(t, fs.FileMode(0o755), modeOf(t, dir))
}

func TestTheSubdirectoriesOfAnotherOwnersVolumeAreClosed(t *testing.T) {
	platform.NeedUnix(t, "file modes")
	dir := t.TempDir()
	want := map[string]fs.FileMode{"journal": 0o750, "topics": 0o750, "lost+found": 0o755}
	for name := range want {
		require.NoError(t, os.Mkdir(filepath.Join(dir, name), 0o700))
		require.NoError(t, os.Chmod(filepath.Join(dir, name), 0o755))
	}

	require.NoError(t, closeSubdirectories(dir))
	for name, mode := range want {
		require.Equal(t, mode, modeOf(t, filepath.Join(dir, name)), name)
	}
}
