package storage_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/disk/filewatch"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/storage"
)

func TestASyncGetsTimeForItsBytes(t *testing.T) {
	disk := simfs.New(1)
	s, err := storage.Open(storage.Config{FS: disk, Dir: "/data", Name: "a", Cluster: "c", JournalFileSize: 64 << 10})
	require.NoError(t, err)
	defer s.Close()
	f, err := s.FS().Create("/data/file", "")
	require.NoError(t, err)
	defer f.Close()
	_, err = f.Write(make([]byte, 4<<20))
	require.NoError(t, err)

	var seen filewatch.Op
	disk.SetHook(func(op simfs.Op) error {
		if op.Path == "/data/file" {
			s.Internals().Advance(9 * time.Second)
			seen = s.Internals().Slowest()
		}
		return nil
	})
	for _, late := range []time.Duration{7 * time.Second, 9 * time.Second} {
		require.NoError(t, f.Sync())
		require.Equal(t, "/data/file", seen.Path)
		require.Equal(t, late, seen.Late())
		require.Zero(t, s.Internals().Slowest())
	}
}
