package storage

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestHaltedGolden(t *testing.T) {
	want := &HistoryError{Conflict: true, Group: 2, Index: 900, Peer: 3}
	text, err := os.ReadFile("testdata/halted.txt")
	require.NoError(t, err)
	require.Equal(t, string(text), string(encodeHalted(4, want)))
	epoch, got, err := decodeHalted(text)
	require.NoError(t, err)
	require.Equal(t, uint64(4), epoch)
	require.Equal(t, want, got)
}

func FuzzHalted(f *testing.F) {
	f.Add(encodeHalted(1, &HistoryError{Group: 1, Index: 9, Peer: 2}))
	f.Fuzz(func(t *testing.T, text []byte) {
		epoch, cause, err := decodeHalted(text)
		if err != nil {
			return
		}
		sameEpoch, sameCause, err := decodeHalted(encodeHalted(epoch, cause))
		require.NoError(t, err)
		require.Equal(t, epoch, sameEpoch)
		require.Equal(t, cause, sameCause)
	})
}
