package rsm

import (
	"slices"
	"time"

	"github.com/klauspost/compress/s2"

	"github.com/stelelog/stele/raftlog"
)

// Chunks and commands share the nodes' journals, so each command waits for the chunk before it. With full chunks alone, a
// snapshot would take nearly all of a disk, and the fewer commands there are, the more it would take. With small chunks
// alone, a busy log would grow to many times the size of the snapshot before it could be trimmed.
//
// A snapshot therefore writes small chunks with pauses only after a slow chunk, while the log grows and the snapshot is
// ahead of it. Slow is relative to the snapshot's quickest write, because the round trips between distant members
// delay no command. The local journal must have been slow too, because smaller chunks do not relieve a busy processor.

const (
	fullChunkBytes = 512 << 10
	// smallChunkBytes is the size of a small chunk on the disks, where it is compressed.
	smallChunkBytes = 64 << 10
	// longestPause limits the pause after a chunk, which may have waited for an election and not for a disk.
	longestPause = 200 * time.Millisecond
	// slowRound is what the journal takes for a full chunk at about 250 MB/s. It is a bound of raftlog.Stats.SyncLatency.
	slowRound = 2 * time.Millisecond
	// trustedChunks is how many full chunks follow one that the journal wrote quickly.
	trustedChunks = 16
)

// A storedChunk describes the latest chunk of a snapshot.
type storedChunk struct {
	data  []byte        // before compression
	took  time.Duration // until it was committed
	total int64         // bytes of the snapshot so far
}

// compression estimates by what factor compression shrinks the chunk.
func (c storedChunk) compression() float64 {
	sample := c.data[:min(len(c.data), smallChunkBytes)]
	compressed := s2.EstimateBlockSize(sample)
	if compressed <= 0 {
		return 1 // it does not compress
	}
	return float64(len(sample)) / float64(compressed)
}

// smallSize returns how many bytes of data like this chunk's make a small chunk. Fewer would only add commits.
func (c storedChunk) smallSize() int {
	return int(min(smallChunkBytes*c.compression(), fullChunkBytes))
}

// A nextChunk says how to write the next chunk of a snapshot.
type nextChunk struct {
	bytes int
	pause time.Duration // between the commit of the last chunk and this one
}

// A pace plans the next chunk. It must not wait for Apply.
type pace func(storedChunk) nextChunk

// fullPace is the pace that makes no room for commands.
func fullPace(storedChunk) nextChunk { return nextChunk{bytes: fullChunkBytes} }

// A pacer has what one snapshot has learned about the disks.
type pacer struct {
	quickest time.Duration // of its writes
	harmless int           // bytes of a chunk that is expected not to be slow
	trusted  int           // chunks that stay full, however slow they are
}

// A growth is what the log has gained since a snapshot was captured.
type growth struct {
	entries int64
	bytes   int64
}

// A journalWork is what the local journal has done since the chunk before the latest.
type journalWork struct {
	bytes int64
	slow  bool // some round took longer than slowRound
}

func workBetween(before, after raftlog.Stats) journalWork {
	first := slices.Index(after.SyncLatency.Bounds, slowRound) + 1
	return journalWork{
		bytes: int64(after.RoundBytes - before.RoundBytes),
		slow:  !slices.Equal(before.SyncLatency.Counts[first:], after.SyncLatency.Counts[first:]),
	}
}

// wroteQuickly reports whether the journal has written a chunk without a slow round.
func (j journalWork) wroteQuickly(c storedChunk) bool {
	// The other members may have committed the chunk while this journal is still writing it.
	// The margin is for the error of the estimate.
	return !j.slow && float64(j.bytes) >= 0.75*float64(len(c.data))/c.compression()
}

// next plans the chunk after last.
func (p *pacer) next(last storedChunk, log growth, journal journalWork) nextChunk {
	p.quickest = min(p.quickest, last.took)
	delay := last.took - p.quickest

	// With less than one command for each full chunk, a slow chunk hardly delays anybody.
	if log.entries*fullChunkBytes < last.total {
		return fullPace(last)
	}

	// A busy processor makes many rounds of a quick disk slow, but nothing makes a slow disk's round quick.
	quick := journal.wroteQuickly(last)
	if quick && len(last.data) == fullChunkBytes {
		p.trusted = trustedChunks
		p.harmless = fullChunkBytes
	}
	if p.trusted > 0 {
		p.trusted--
		return fullPace(last)
	}

	var pause time.Duration
	if !quick && delay > p.quickest/2 {
		// The pause lets the disks work off the commands that have queued behind the chunk.
		p.harmless = last.smallSize()
		pause = min(delay, longestPause)
	} else {
		p.harmless = min(2*p.harmless, fullChunkBytes)
	}

	// The snapshot writes three bytes for two of the log, if it can. Four would leave the disks no spare time
	// beside commands that use a third of them.
	behind := log.bytes*3/2 - last.total
	if behind > 0 {
		return nextChunk{bytes: max(p.harmless, int(min(behind, fullChunkBytes)))}
	}
	return nextChunk{
		bytes: p.harmless,
		pause: pause,
	}
}

// paceFrom returns the pace of one snapshot, which was captured at some progress, and whose claim took some time.
func (r *Replica[R]) paceFrom(captured progress, claim time.Duration) pace {
	// The host's snapshot may block its own machine while it is open, as a read transaction of bbolt does.
	if r.hostFormat {
		return fullPace
	}

	p := pacer{
		quickest: claim,
		harmless: fullChunkBytes,
	}
	stats := r.log.host.RaftStats()

	return func(last storedChunk) nextChunk {
		before := stats
		stats = r.log.host.RaftStats()

		// An erasure has a deadline, and waits for this snapshot.
		if r.snapshotCallers.Load() > 0 {
			return fullPace(last)
		}

		applied, _ := r.applied()
		log := growth{
			entries: int64(applied - captured.next),
			bytes:   r.logBytes.Load() - captured.bytes,
		}
		return p.next(last, log, workBetween(before, stats))
	}
}
