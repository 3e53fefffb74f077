package storage

import (
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/disk/fsync"
)

const largeFile = 3 * reclaimStep

// openOnDisk opens a store with real files, of which two may wait to be freed.
func openOnDisk(t *testing.T) *Store {
	s, err := Open(Config{Dir: t.TempDir(), Name: "a", Cluster: "c", JournalFileSize: 16 << 10, MaxOpenFiles: 8})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	probe := sparseFile(t, s, "probe")
	f := openLarge(probe, 0)
	defer f.Close()
	require.NoError(t, os.Remove(probe))
	if _, ok := soleUser(f); !ok {
		t.Skip("this file system has no leases")
	}
	return s
}

func sparseFile(t *testing.T, s *Store, name string) string {
	path := filepath.Join(s.Dir(), name)
	require.NoError(t, os.MkdirAll(filepath.Dir(path), 0o755))
	require.NoError(t, os.WriteFile(path, nil, 0o644))
	require.NoError(t, os.Truncate(path, largeFile))
	return path
}

func TestLargeFilesAreFreedInSteps(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openOnDisk(t)
		first, second := sparseFile(t, s, "first"), sparseFile(t, s, "dir/below/second")
		require.NoError(t, s.FS().Remove(first))
		require.NoError(t, s.logs.fs.RemoveAll(filepath.Join(s.Dir(), "dir")))
		require.NoFileExists(t, first)
		require.NoDirExists(t, filepath.Dir(second))
		require.NoError(t, s.FS().Remove(sparseFile(t, s, "beyond the bound")))
		for left := int64(2*largeFile - reclaimStep); left > 0; left -= reclaimStep {
			synctest.Wait()
			var size int64
			for _, f := range s.reclaim.mu.files {
				info, err := f.Stat()
				require.NoError(t, err)
				size += info.Size()
			}
			require.Equal(t, left, size)
			require.Equal(t, left, s.reclaim.waiting())
			time.Sleep(reclaimPause)
		}
		time.Sleep(reclaimPause)
		synctest.Wait()
		require.Empty(t, s.reclaim.mu.files)
		require.ErrorIs(t, s.FS().Remove(first), os.ErrNotExist)
	})
}

func TestFilesInUseDoNotShrink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openOnDisk(t)
		read, linked, target := sparseFile(t, s, "read"), sparseFile(t, s, "linked"), sparseFile(t, s, "target")
		reader, err := os.Open(read)
		require.NoError(t, err)
		defer reader.Close()
		require.NoError(t, os.Link(linked, linked+".copy"))
		require.NoError(t, os.Symlink(target, target+".link"))
		for _, name := range []string{read, linked, target + ".link"} {
			require.NoError(t, s.FS().Remove(name))
		}
		time.Sleep(time.Minute)
		info, err := reader.Stat()
		require.NoError(t, err)
		require.EqualValues(t, largeFile, info.Size())
		for _, name := range []string{linked + ".copy", target} {
			info, err := os.Stat(name)
			require.NoError(t, err)
			require.EqualValues(t, largeFile, info.Size(), name)
		}
	})
}

func TestFilesAreFreedAtOnceOnAFullDiskAndByClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := openOnDisk(t)
		require.NoError(t, s.FS().Remove(sparseFile(t, s, "before")))
		synctest.Wait()
		s.reclaim.mu.Lock()
		s.reclaim.margin = 1 << 61
		s.reclaim.mu.Unlock()
		require.NoError(t, s.FS().Remove(sparseFile(t, s, "after")))
		require.EqualValues(t, largeFile-reclaimStep, s.reclaim.waiting())
		time.Sleep(reclaimPause)
		synctest.Wait()
		require.Zero(t, s.reclaim.waiting())

		s.reclaim.margin = 0
		require.NoError(t, s.FS().Remove(sparseFile(t, s, "at the end")))
		began := time.Now()
		require.NoError(t, s.Close())
		require.Zero(t, time.Since(began))
		require.Empty(t, s.reclaim.mu.files)
	})
}

// BenchmarkDeletion deletes 24 segments beside a loop of syncs, and counts those that take over 10 ms.
func BenchmarkDeletion(b *testing.B) {
	segment := make([]byte, 64<<20)
	rand.Read(segment)
	for _, maxOpenFiles := range []int{0, 1024} {
		b.Run(fmt.Sprint("paced=", maxOpenFiles > 0), func(b *testing.B) {
			dir := b.TempDir()
			fs := newReclaimFS(Config{FS: DiskFS(), Dir: dir, MaxOpenFiles: maxOpenFiles})
			defer fs.close()
			var stalls, longest float64
			for b.Loop() {
				for i := range 24 {
					require.NoError(b, fsync.ReplaceFile(fs, filepath.Join(dir, fmt.Sprint(i)), segment))
				}
				time.Sleep(4 * time.Second) // for the disk to settle
				var deleting sync.WaitGroup
				deleting.Go(func() {
					for i := range 24 {
						if err := fs.Remove(filepath.Join(dir, fmt.Sprint(i))); err != nil {
							b.Error(err)
						}
					}
				})
				for _, took := range timeSyncs(b, filepath.Join(dir, "synced"), 8*time.Second) {
					longest = max(longest, took.Seconds()*1e3)
					if took > 10*time.Millisecond {
						stalls++
					}
				}
				deleting.Wait()
			}
			b.ReportMetric(stalls/float64(b.N), "stalls/op")
			b.ReportMetric(longest, "longest-ms")
		})
	}
}

func timeSyncs(b *testing.B, path string, d time.Duration) (all []time.Duration) {
	f, err := os.Create(path)
	require.NoError(b, err)
	defer f.Close()
	for start := time.Now(); time.Since(start) < d; time.Sleep(time.Millisecond) {
		began := time.Now()
		_, err := f.WriteAt(make([]byte, pageSize), 0)
		require.NoError(b, err)
		require.NoError(b, f.Sync())
		all = append(all, time.Since(began))
	}
	return all
}
