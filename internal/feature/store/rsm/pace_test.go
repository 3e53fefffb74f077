package rsm

import (
	"bytes"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/engine/access"
	"github.com/stelelog/stele/raftlog"
)

const (
	claimTook = 2 * time.Millisecond
	// capturedAt is the size of the log when the snapshot begins.
	capturedAt = 8 << 20
)

var (
	slowChunk = storedChunk{
		data:  randomChunk(),
		took:  claimTook + 60*time.Millisecond,
		total: 3 << 20,
	}
	afterPause = nextChunk{
		bytes: smallChunkBytes,
		pause: 60 * time.Millisecond,
	}
	fullChunk = nextChunk{bytes: fullChunkBytes}
)

func randomChunk() []byte {
	data := make([]byte, fullChunkBytes)
	_, _ = rand.NewChaCha8([32]byte{}).Read(data) // never fails
	return data
}

// A slowJournal has had one more slow round whenever it is asked.
type slowJournal struct {
	access.Broker
	rounds uint64
}

func (j *slowJournal) RaftStats() raftlog.Stats {
	j.rounds++
	return raftlog.Stats{SyncLatency: raftlog.Histogram{
		Bounds: []time.Duration{slowRound},
		Counts: []uint64{0, j.rounds},
	}}
}

// beginSnapshot returns the pace of a snapshot on a slow disk, during which many tiny commands have been applied.
func beginSnapshot(r *Replica[struct{}], claim time.Duration) pace {
	r.log = &Log{host: access.Topics{Broker: new(slowJournal)}}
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
		require.Equal(t, want, p.next(slowChunk, growth{entries: entries}, journalWork{slow: true}), "after %d commands", entries)
	}
}

func TestASmallChunkHasItsSizeAfterCompression(t *testing.T) {
	random := randomChunk()

	var doubled []byte
	for value := range slices.Chunk(random[:fullChunkBytes/2], 1000) {
		doubled = append(append(doubled, value...), value...)
	}

	require.Equal(t, smallChunkBytes, storedChunk{data: random}.smallSize())
	require.InEpsilon(t, 2*smallChunkBytes, storedChunk{data: doubled}.smallSize(), 0.1)
	require.Equal(t, fullChunkBytes, storedChunk{data: bytes.Repeat([]byte("a"), fullChunkBytes)}.smallSize())
}

func TestABusyProcessorIsNotTakenForASlowDisk(t *testing.T) {
	p := pacer{quickest: claimTook}
	busy := growth{entries: 100}
	slow := journalWork{
		bytes: fullChunkBytes,
		slow:  true,
	}
	require.Equal(t, afterPause, p.next(slowChunk, busy, slow))

	// Any disk writes a small chunk quickly, so that only allows a larger one.
	small := slowChunk
	small.data = small.data[:smallChunkBytes]
	require.Equal(t, nextChunk{bytes: 2 * smallChunkBytes}, p.next(small, busy, journalWork{bytes: smallChunkBytes}))

	require.Equal(t, fullChunk, p.next(slowChunk, busy, journalWork{bytes: fullChunkBytes}))
	for range trustedChunks - 1 {
		require.Equal(t, fullChunk, p.next(slowChunk, busy, slow))
	}
	require.Equal(t, afterPause, p.next(slowChunk, busy, slow), "the disk has become slow")
}

func TestAJournalThatHasNotWrittenTheChunkIsNotQuick(t *testing.T) {
	commandsOnly := journalWork{bytes: smallChunkBytes}
	require.False(t, commandsOnly.wroteQuickly(slowChunk))
	require.True(t, commandsOnly.wroteQuickly(storedChunk{data: bytes.Repeat([]byte("a"), fullChunkBytes)}))
}

func TestOnlyNewRoundsAboveTheBoundAreSlow(t *testing.T) {
	stats := func(bytes uint64, counts ...uint64) raftlog.Stats {
		s := new(raftlog.Host).Stats()
		s.RoundBytes = bytes

		// The first count is for the bucket that ends at the bound.
		bucket := slices.Index(s.SyncLatency.Bounds, slowRound)
		require.Positive(t, bucket, "the histogram has no such bound")
		copy(s.SyncLatency.Counts[bucket:], counts)
		return s
	}

	before := stats(100, 5, 5, 5)
	require.Equal(t, journalWork{bytes: 20}, workBetween(before, stats(120, 9, 5, 5)))
	require.True(t, workBetween(before, stats(120, 5, 6, 5)).slow)
	require.True(t, workBetween(before, stats(120, 5, 5, 6)).slow)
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
