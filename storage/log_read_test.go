package storage_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/storage"
)

func TestReadersAtTheEndReadLittleMoreThanTheirRecords(t *testing.T) {
	const size = 200
	l := newKeyedLog(t, 1<<20)
	for range 200 { // most of the way to the next sparse index entry
		l.add(1, size)
	}
	l.reopen()

	readers := make([]storage.Offset, 100)
	for i := range readers {
		readers[i] = l.NextOffset()
	}

	// The readers are not in step: reader i reads after every (i%20 + 1)th append.
	var wanted int64
	for round := 1; round <= 60; round++ {
		l.add(1, size)
		for i, from := range readers {
			if round%(i%20+1) != 0 {
				continue
			}

			read, err := l.ReadAt(from, 1<<20, nil)
			require.NoError(t, err)
			require.Equal(t, from, read.Frames[0].BaseOffset)
			require.Len(t, read.Frames, int(l.NextOffset()-from))
			readers[i] = l.NextOffset()
			wanted += int64(len(read.Buf))
		}
	}
	require.GreaterOrEqual(t, l.read.Load(), wanted, "the test must see all reads")
	require.Less(t, l.read.Load(), wanted*3/2)
}
