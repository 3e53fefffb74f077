//go:build unix

package storage

import (
	"os"
	"syscall"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/stretchr/testify/require"
)

func TestHandleCacheFollowsFileLimit(t *testing.T) {
	for limit, want := range map[uint64]int{16: 8, 256: 64, 1024: 256, 1 << 20: 16384, 1<<64 - 1: 16384} {
		require.Equal(t, want, defaultOpenFiles(limit))
	}
	var limit syscall.Rlimit
	require.NoError(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &limit))
	require.Equal(t, defaultOpenFiles(uint64(limit.Cur)), Config{}.withDefaults().MaxOpenFiles)
}

// noFallocateFS reports success for Preallocate without allocating, like ZFS.
type noFallocateFS struct{ FS }

func (fs noFallocateFS) Create(name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f, err := fs.FS.Create(name, c)
	return noFallocateFile{f}, err
}

type noFallocateFile struct{ vfs.File }

func (noFallocateFile) Preallocate(int64, int64) error { return nil }

func TestBallastIsNotSparse(t *testing.T) {
	cfg := Config{FS: noFallocateFS{DiskFS()}, Dir: t.TempDir(), Reserve: 1 << 20}.withDefaults()
	for _, start := range []string{"no ballast", "sparse ballast"} {
		r := newReserve(cfg)
		space, err := r.poll()
		require.NoError(t, err)
		require.Equal(t, r.piece, space.Ballast, start)
		data, err := os.ReadFile(r.path(0))
		require.NoError(t, err)
		require.Len(t, data, int(r.piece))
		require.NotZero(t, [16]byte(data), start)

		require.NoError(t, os.Truncate(r.path(0), 0))
		require.NoError(t, os.Truncate(r.path(0), r.piece))
		info, err := os.Stat(r.path(0))
		require.NoError(t, err)
		if info.Sys().(*syscall.Stat_t).Blocks*512 >= r.piece {
			t.Skip("the file system has no sparse files")
		}
	}
}
