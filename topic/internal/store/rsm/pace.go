package rsm

import "time"

// Chunks and commands share the nodes' journals, so each command waits for the chunk before it. With full chunks alone, a
// snapshot would take nearly all of a disk, and the fewer commands there are, the more it would take. With small chunks
// alone, a busy log would grow to many times the size of the snapshot before it could be trimmed.
//
// A snapshot therefore writes small chunks with pauses only after a chunk has been slow, and only while it is ahead of
// the log. Slow is relative to the snapshot's quickest write, because round trips between distant members delay no command.

const (
	fullChunkBytes  = 512 << 10
	smallChunkBytes = 64 << 10
	// longestPause limits the pause after a chunk, which may have waited for an election and not for a disk.
	longestPause = 200 * time.Millisecond
)

// A storedChunk describes the latest chunk of a snapshot.
type storedChunk struct {
	took  time.Duration // until it was committed
	total int64         // bytes of the snapshot so far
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

// next plans the chunk after last. The log has grown by logGrowth bytes since the snapshot was captured.
func (p *pacer) next(last storedChunk, logGrowth int64) nextChunk {
	p.quickest = min(p.quickest, last.took)
	delay := last.took - p.quickest

	// Without commands, a slow chunk delays nobody.
	if logGrowth <= 0 {
		return fullPace(last)
	}

	var pause time.Duration
	if delay > p.quickest/2 {
		// The pause lets the disks work off the commands that have queued behind the chunk.
		p.harmless = smallChunkBytes
		pause = min(delay, longestPause)
	} else {
		p.harmless = min(2*p.harmless, fullChunkBytes)
	}

	// The snapshot writes three bytes for two of the log, if it can. Four would leave the disks no spare time
	// beside commands that use a third of them.
	behind := logGrowth*3/2 - last.total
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
		return p.next(last, r.logBytes.Load()-captured.bytes)
	}
}
