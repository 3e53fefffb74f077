package testcluster

import (
	"cmp"
	"encoding/binary"
	"errors"
	"path"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

// Fill simulates another writer that leaves only the given number of bytes on a member's disk.
func (c *Cluster) Fill(i int, left int64) {
	usage, err := c.Member(i).FS.GetDiskUsage("/")
	require.NoError(c.T, err)
	c.Member(i).FS.SetSize(int64(usage.UsedBytes) + left)
}

// ExhaustDescriptors fails every open below a path that contains part. The
// returned function reports whether an open has failed.
func ExhaustDescriptors(fs *simfs.FS, part string) (hit func() bool) {
	var failed atomic.Bool
	fs.SetHook(func(op simfs.Op) error {
		opens := op.Kind == simfs.OpOpen || op.Kind == simfs.OpCreate || op.Kind == simfs.OpList
		if opens && strings.Contains(op.Path, part) {
			failed.Store(true)
			return syscall.EMFILE
		}
		return nil
	})
	return failed.Load
}

// Files returns the contents of the files with a suffix under a directory.
func Files(t *testing.T, fs *simfs.FS, dir, suffix string) map[string]string {
	t.Helper()
	all := map[string]string{}
	names, err := fs.List(dir)
	require.NoError(t, err)
	for _, name := range names {
		if !strings.HasSuffix(name, suffix) {
			continue
		}
		f, err := fs.Open(path.Join(dir, name))
		require.NoError(t, err)
		info, err := f.Stat()
		require.NoError(t, err)
		b := make([]byte, info.Size())
		if len(b) > 0 {
			_, err = f.ReadAt(b, 0)
		}
		require.NoError(t, errors.Join(err, f.Close()))
		all[path.Join(dir, name)] = string(b)
	}
	return all
}

// NewestJournal returns the journal file last written and the offsets of its rounds.
func NewestJournal(t *testing.T, fs *simfs.FS) (file storage.OfflineJournal, rounds []int64) {
	off, err := storage.ReadOffline(fs, Dir)
	require.NoError(t, err)
	file = slices.MaxFunc(off.Journal, func(a, b storage.OfflineJournal) int { return cmp.Compare(a.Generation, b.Generation) })
	b := []byte(Files(t, fs, fs.PathDir(file.Path), fs.PathBase(file.Path))[file.Path])
	for at := 0; at+16 <= len(b); at += 4096 {
		if string(b[at+4:at+7]) == "SJR" && binary.LittleEndian.Uint64(b[at+8:]) == file.Generation {
			rounds = append(rounds, int64(at))
		}
	}
	return file, rounds
}
