package archive

import (
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/disk/durable"
	"github.com/stelelog/stele/internal/testkit/platform"
)

// Points written below an empty mount point would be hidden by the next mount, and break the chain. An
// object reported as missing would end the history.
func TestUnmountedDirIsAnOutage(t *testing.T) {
	for _, below := range []string{"", "shop"} {
		ctx, mount := t.Context(), filepath.Join(t.TempDir(), "mnt")
		store := Dir(filepath.Join(mount, below))
		require.NoError(t, store.Create(ctx, "h/1", []byte("one")))
		require.NoError(t, os.Rename(mount, mount+"-away"))
		require.NoError(t, os.Mkdir(mount, 0o700))

		_, read := store.Get(ctx, "h/1")
		var list error
		for _, list = range store.List(ctx, "h/") {
		}
		for _, err := range []error{store.Create(ctx, "h/2", nil), read, list, store.Delete(ctx, "h/1")} {
			require.ErrorContains(t, err, "mounted")
			require.NotErrorIs(t, err, fs.ErrNotExist)
		}

		require.NoError(t, os.Remove(mount), "nothing was written there")
		require.NoError(t, os.Rename(mount+"-away", mount))
		require.NoError(t, os.Remove(filepath.Join(mount, below, partial)), "as a copy may lack empty folders")
		require.NoError(t, store.Create(ctx, "h/2", nil))
		_, err := store.Get(ctx, "h/3")
		require.ErrorIs(t, err, fs.ErrNotExist)
	}
}

func TestDirTellsWhatCanNeverWork(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))
	require.ErrorIs(t, Dir(filepath.Join(file, "archive")).Create(t.Context(), "h/1", nil), fs.ErrInvalid)

	for errno, never := range map[syscall.Errno]bool{
		syscall.EACCES: true, syscall.EPERM: true, syscall.EROFS: true, syscall.ENOTSUP: true,
		syscall.ENOSPC: false, syscall.EIO: false, syscall.EEXIST: false, syscall.ENOENT: false,
	} {
		err := unwritable(&fs.PathError{Op: "link", Path: "h/1", Err: errno})
		require.Equal(t, never, isUnusable(&storeError{"create", "h/1", err}), "%v", errno)
		require.NotErrorIs(t, err, fs.ErrExist)
		require.NotErrorIs(t, err, fs.ErrNotExist)
	}
}

// Like squashfs and autofs, procfs cannot sync a directory. Here it is the parent of an ordinary one.
func TestDirForgivesAParentThatCannotBeSynced(t *testing.T) {
	platform.NeedLinux(t, "procfs")
	t.Chdir(t.TempDir())
	require.ErrorIs(t, durable.SyncDir("/proc/self"), syscall.EINVAL)

	require.NoError(t, Dir("/proc/self/cwd").Create(t.Context(), "h/1", []byte("one")))
	require.FileExists(t, "h/1")
}
