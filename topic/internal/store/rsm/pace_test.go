package rsm

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

const (
	claimTook = 2 * time.Millisecond
	// capturedAt is the size of the log when the snapshot begins.
	capturedAt = 8 << 20
)

var (
	slowChunk = storedChunk{
		took:  claimTook + 60*time.Millisecond,
		total: 3 << 20,
	}
	afterPause = nextChunk{
		bytes: smallChunkBytes,
		pause: 60 * time.Millisecond,
	}
	fullChunk = nextChunk{bytes: fullChunkBytes}
)

// beginSnapshot returns the pace of a snapshot during which many tiny commands have been applied.
func beginSnapshot(r *Replica[struct{}], claim time.Duration) pace {
	r.mu.applied = 100
	r.logBytes.Store(capturedAt + 5000)
	return r.paceFrom(progress{bytes: capturedAt}, claim)
}

func TestSlowChunksHurryOnlyToKeepUpWithTheLog(t *testing.T) {
	const level = 2 << 20 // two thirds of the snapshot so far

	for grown, want := range map[int64]nextChunk{
		-capturedAt:     afterPause, // another replica has committed a snapshot
		1:               afterPause,
		level:           afterPause,
		level + 2:       {bytes: smallChunkBytes},
		level + 100_000: {bytes: 150_000},
		100 * level:     fullChunk,
	} {
		var r Replica[struct{}]
		next := beginSnapshot(&r, claimTook)
		r.logBytes.Store(capturedAt + grown)
		require.Equal(t, want, next(slowChunk), "with %d more bytes of log", grown)
	}
}

func TestDistanceIsNotTakenForASlowDisk(t *testing.T) {
	next := beginSnapshot(new(Replica[struct{}]), 80*time.Millisecond)
	for _, took := range []time.Duration{84, 119, 70, 105} {
		require.Equal(t, fullChunk, next(storedChunk{took: took * time.Millisecond, total: 1 << 20}))
	}
}

func TestChunksGrowAgainAfterAStall(t *testing.T) {
	next := beginSnapshot(new(Replica[struct{}]), claimTook)
	require.Equal(t, longestPause, next(storedChunk{took: time.Minute, total: 1 << 20}).pause)

	for _, size := range []int{128 << 10, 256 << 10, fullChunkBytes, fullChunkBytes} {
		require.Equal(t, nextChunk{bytes: size}, next(storedChunk{took: claimTook, total: 1 << 20}))
	}
}

func TestRareCommandsLeaveChunksFull(t *testing.T) {
	// The snapshot has the bytes of six full chunks.
	for entries, want := range map[int64]nextChunk{0: fullChunk, 5: fullChunk, 6: afterPause} {
		p := pacer{quickest: claimTook}
		require.Equal(t, want, p.next(slowChunk, growth{entries: entries}), "after %d commands", entries)
	}
}

func TestASmallChunkHasItsSizeAfterCompression(t *testing.T) {
	random := make([]byte, fullChunkBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(random) // never fails

	var doubled []byte
	for value := range slices.Chunk(random[:fullChunkBytes/2], 1000) {
		doubled = append(append(doubled, value...), value...)
	}

	require.Equal(t, smallChunkBytes, storedChunk{data: random}.smallSize())
	require.InEpsilon(t, 2*smallChunkBytes, storedChunk{data: doubled}.smallSize(), 0.1)
	require.Equal(t, fullChunkBytes, storedChunk{data: bytes.Repeat([]byte("a"), fullChunkBytes)}.smallSize())
}

func TestASlowClaimDoesNotHideASlowDisk(t *testing.T) {
	next := beginSnapshot(new(Replica[struct{}]), time.Second)
	require.Equal(t, fullChunk, next(storedChunk{took: claimTook, total: 1 << 20}))
	require.Equal(t, afterPause, next(slowChunk))
}

func TestChunksAreFullWhileACallerWaits(t *testing.T) {
	var r Replica[struct{}]
	next := beginSnapshot(&r, claimTook)
	require.Equal(t, afterPause, next(slowChunk))

	r.snapshotCallers.Add(1)
	require.Equal(t, fullChunk, next(slowChunk))
}

func TestTheSnapshotOfAHostHasFullChunks(t *testing.T) {
	next := beginSnapshot(&Replica[struct{}]{hostFormat: true}, claimTook)
	require.Equal(t, fullChunk, next(slowChunk))
}
