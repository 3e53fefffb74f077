package rsm

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

var (
	slowChunk = storedChunk{
		bytes: fullChunkBytes,
		took:  100 * time.Millisecond,
		total: 1 << 20,
	}
	afterPause = nextChunk{bytes: smallChunkBytes, pause: longestPause}
	fullChunk  = nextChunk{bytes: fullChunkBytes}
)

func TestChunksOnASlowDiskHurryOnlyToKeepUpWithTheLog(t *testing.T) {
	const captured = 8 << 20

	var r Replica[struct{}]
	next := r.paceFrom(progress{bytes: captured})
	for logBytes, want := range map[int64]nextChunk{
		0:                                    afterPause, // another replica has committed a snapshot
		captured:                             afterPause,
		captured + slowChunk.total:           afterPause,
		captured + slowChunk.total + 1:       {bytes: smallChunkBytes},
		captured + slowChunk.total + 100_000: {bytes: 100_000},
		captured + 100*slowChunk.total:       fullChunk,
	} {
		r.logBytes.Store(logBytes)
		require.Equal(t, want, next(slowChunk), "with %d bytes of log", logBytes)
	}
}

func TestChunksAreFullWhileACallerWaits(t *testing.T) {
	var r Replica[struct{}]
	next := r.paceFrom(progress{})
	require.Equal(t, afterPause, next(slowChunk))

	r.snapshotCallers.Add(1)
	require.Equal(t, fullChunk, next(slowChunk))
}

func TestOneQuickChunkKeepsItsSnapshotAndTheNextFull(t *testing.T) {
	var r Replica[struct{}]
	next := r.paceFrom(progress{})
	require.Equal(t, afterPause, next(slowChunk))
	require.Equal(t, fullChunk, next(storedChunk{bytes: smallChunkBytes, took: 3 * time.Millisecond}))
	require.Equal(t, fullChunk, next(slowChunk))

	require.Equal(t, fullChunk, r.paceFrom(progress{})(slowChunk))
	require.Equal(t, afterPause, r.paceFrom(progress{})(slowChunk), "the disk has become slow")
}
