package storage

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/simfs"
)

// largeTailDisk returns a disk whose journal holds more entries than streamAbove.
func largeTailDisk(t *testing.T) (*simfs.FS, []Entry) {
	disk := simfs.New(1)
	s, err := openLargeTail(disk)
	require.NoError(t, err)
	var entries []Entry
	for i := range 12 {
		entries = append(entries, Entry{Index: Index(i + 2), Term: 1, Data: bytes.Repeat([]byte{byte(i)}, streamAbove/10)})
	}
	hard := HardState{Term: 1, Commit: 1}
	require.NoError(t, s.WriteRound([]Frame{
		{Kind: FrameCreated, Group: 2, Replica: 1, Begin: &Begin{Dir: "groups/2", Index: 1, Term: 1}},
		{Kind: FrameCreated, Group: 3, Replica: 2, Begin: &Begin{Dir: "groups/3", Index: 1, Term: 1}},
		{Kind: FrameAppend, Group: 2, Replica: 1, Hard: hard, Entries: entries[:11]},
	}))
	require.NoError(t, s.WriteRound([]Frame{{Kind: FrameAppend, Group: 2, Replica: 1, Hard: hard, Entries: entries[11:]}}))
	require.NoError(t, s.Close())
	return disk, entries
}

func openLargeTail(disk *simfs.FS) (*Store, error) {
	return Open(Config{FS: disk, Dir: "/node", JournalFileSize: 64 << 10})
}

// Open writes a large tail in pieces, and a crash before any of them loses nothing.
func TestOpenStreamsALargeTail(t *testing.T) {
	for crashAt, crashed := 1, true; crashed; crashAt++ {
		disk, entries := largeTailDisk(t)
		var writes int
		var largest int64
		disk.SetHook(func(op simfs.Op) error {
			if op.Kind == simfs.OpWrite && strings.HasSuffix(op.Path, journalSuffix) {
				largest = max(largest, op.Length)
				writes++
				if writes == crashAt {
					return simfs.ErrCrashed
				}
			}
			return nil
		})
		s, err := openLargeTail(disk)
		if crashed = err != nil; crashed {
			require.ErrorIs(t, err, simfs.ErrCrashed)
		} else {
			require.NoError(t, s.Close())
		}
		require.LessOrEqual(t, largest, int64(streamPiece))

		s, err = openLargeTail(disk.Crash(simfs.Random))
		require.NoError(t, err)
		require.Equal(t, entries, s.Replicas()[0].Tail)
		require.NoError(t, s.Close())
	}
}
