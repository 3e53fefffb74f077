package durable

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// A sync is visible only when it fails. The new file replaces a link on the path to its own
// directory, so that the directory can be opened before the rename, but not after it.
func TestWriteFileSyncsTheDirectoryAfterTheRename(t *testing.T) {
	link := filepath.Join(t.TempDir(), "link")
	require.NoError(t, os.Symlink(".", link))
	dir := filepath.Join(link, "link")

	err := WriteFile(filepath.Join(dir, "link"), func(f *os.File) error {
		_, err := f.WriteString("new")
		return err
	})
	require.Equal(t, &fs.PathError{Op: "open", Path: dir, Err: syscall.ENOTDIR}, err)

	text, err := os.ReadFile(link)
	require.NoError(t, err)
	require.Equal(t, "new", string(text))
}

// A named pipe can be opened, but not synced.
func TestSyncDirReportsAFailedSync(t *testing.T) {
	dir := t.TempDir()
	require.NoError(t, SyncDir(dir))

	pipe := filepath.Join(dir, "pipe")
	require.NoError(t, syscall.Mkfifo(pipe, 0o600))
	writer, err := os.OpenFile(pipe, os.O_RDWR, 0) // without one, opening it to read would block
	require.NoError(t, err)
	defer writer.Close()

	require.ErrorIs(t, SyncDir(pipe), syscall.EINVAL)
}
