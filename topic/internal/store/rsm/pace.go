package rsm

import (
	"time"

	"github.com/klauspost/compress/s2"
)

// Chunks and commands share the nodes' journals, so each command waits for the chunk before it. With full chunks alone, a
// snapshot would take nearly all of a disk, and the fewer commands there are, the more it would take. With small chunks
// alone, a busy log would grow to many times the size of the snapshot before it could be trimmed.
//
// A snapshot therefore writes small chunks with pauses only after a slow chunk, while the log grows and the snapshot is
// ahead of it. Slow is relative to the snapshot's quickest write, because the round trips between distant members
// delay no command.

const (
	fullChunkBytes = 512 << 10
	// smallChunkBytes is the size of a small chunk on the disks, where it is compressed.
	smallChunkBytes = 64 << 10
	// longestPause limits the pause after a chunk, which may have waited for an election and not for a disk.
	longestPause = 200 * time.Millisecond
)

// A storedChunk describes the latest chunk of a snapshot.
type storedChunk struct {
	data  []byte        // before compression
	took  time.Duration // until it was committed
	total int64         // bytes of the snapshot so far
}

// smallSize returns how many bytes of data like this chunk's make a small chunk. Fewer would only add commits.
func (c storedChunk) smallSize() int {
	sample := c.data[:min(len(c.data), smallChunkBytes)]
	compressed := s2.EstimateBlockSize(sample)
	if compressed <= 0 {
		return smallChunkBytes // it does not compress
	}
	return int(min(smallChunkBytes*int64(len(sample))/int64(compressed), fullChunkBytes))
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
}

// A growth is what the log has gained since a snapshot was captured.
type growth struct {
	entries int64
	bytes   int64
}

// next plans the chunk after last.
func (p *pacer) next(last storedChunk, log growth) nextChunk {
	p.quickest = min(p.quickest, last.took)
	delay := last.took - p.quickest

	// With less than one command for each full chunk, a slow chunk hardly delays anybody.
	if log.entries*fullChunkBytes < last.total {
		return fullPace(last)
	}

	var pause time.Duration
	if delay > p.quickest/2 {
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
	return func(last storedChunk) nextChunk {
		// An erasure has a deadline, and waits for this snapshot.
		if r.snapshotCallers.Load() > 0 {
			return fullPace(last)
		}

		applied, _ := r.applied()
		return p.next(last, growth{
			entries: int64(applied - captured.next),
			bytes:   r.logBytes.Load() - captured.bytes,
		})
	}
}
