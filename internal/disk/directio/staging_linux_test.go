package directio

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"
)

// A memoryFile has a fixed size, and calls onWrite with the source of each write.
type memoryFile struct {
	File
	data    []byte
	onWrite func(p []byte)
}

func (f memoryFile) WriteAt(p []byte, off int64) (int, error) {
	f.onWrite(p)
	n := copy(f.data[off:], p)
	if n < len(p) {
		return n, syscall.ENOSPC
	}
	return n, nil
}

func randomPages(seed byte, size int) []byte {
	p := Alloc(size)
	_, _ = rand.NewChaCha8([32]byte{seed}).Read(p)
	return p
}

func TestOnlyLargeWritesAreStaged(t *testing.T) {
	const piece = 2 * minStaged
	staging := Alloc(piece)
	pool := newStagingPool(staging, piece)
	for size, pieces := range map[int]int{minStaged - Alignment: 0, minStaged: 1, piece: 1, 2*piece + Alignment: 3} {
		p, staged := randomPages(1, size), 0
		file := memoryFile{data: make([]byte, Alignment+size), onWrite: func(from []byte) {
			if &from[0] == &staging[0] {
				staged++
			}
		}}
		n, err := stagedFile{file, pool}.WriteAt(p, Alignment)
		require.NoError(t, err)
		require.Equal(t, size, n)
		require.True(t, bytes.Equal(p, file.data[Alignment:]), "%d bytes", size)
		require.Equal(t, pieces, staged, "%d bytes", size)
	}
}

func TestAFailedWriteReportsItsLengthAndFreesItsBuffer(t *testing.T) {
	pool := newStagingPool(Alloc(minStaged), minStaged)
	file := memoryFile{data: make([]byte, minStaged+Alignment), onWrite: func([]byte) {}}
	n, err := stagedFile{file, pool}.WriteAt(Alloc(3*minStaged), 0)
	require.ErrorIs(t, err, syscall.ENOSPC)
	require.Equal(t, len(file.data), n)
	require.NotNil(t, pool.get())
}

func TestAStalledWriteDelaysNoOther(t *testing.T) {
	pool := newStagingPool(Alloc(minStaged), minStaged)
	first, second := randomPages(1, minStaged), randomPages(2, minStaged)
	healthy := memoryFile{data: make([]byte, minStaged), onWrite: func([]byte) {}}
	stalled := memoryFile{data: make([]byte, minStaged), onWrite: func([]byte) {
		_, err := stagedFile{healthy, pool}.WriteAt(second, 0)
		require.NoError(t, err)
	}}
	_, err := stagedFile{stalled, pool}.WriteAt(first, 0)
	require.NoError(t, err)
	require.True(t, bytes.Equal(first, stalled.data))
	require.True(t, bytes.Equal(second, healthy.data))
}

func TestHugePagesEnabled(t *testing.T) {
	for setting, want := range map[string]bool{
		"[always] madvise never\n": true, "always [madvise] never\n": true, "always madvise [never]\n": false, "": false,
	} {
		require.Equal(t, want, hugePagesEnabled([]byte(setting)), "%q", setting)
	}
}

func TestMoreWritersThanBuffers(t *testing.T) {
	name := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(name, nil, 0o644))
	f, err := Open(name)
	if errors.Is(err, errors.ErrUnsupported) {
		t.Skip("the file system has no direct writes")
	}
	require.NoError(t, err)
	defer f.Close()

	const writers, each = 2 * stagingCount, stagingBytes + Alignment
	want, errs := randomPages(1, writers*each), make([]error, writers)
	var running sync.WaitGroup
	for i := range writers {
		running.Go(func() { _, errs[i] = f.WriteAt(want[i*each:][:each], int64(i*each)) })
	}
	running.Wait()
	require.NoError(t, errors.Join(errs...))
	got, err := os.ReadFile(name)
	require.NoError(t, err)
	require.True(t, bytes.Equal(want, got))
}
