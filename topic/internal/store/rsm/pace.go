package rsm

import "time"

// Chunks and commands share the node's journal, so each command waits for a chunk. With full chunks alone, a snapshot
// would take nearly all of a slow disk, and the fewer commands there are, the more it would take. With small chunks alone,
// a busy log would grow to many times the size of the snapshot before it could be trimmed. On a slow disk, a snapshot
// therefore writes small chunks with pauses, and hurries only to keep up with the log.
//
// On a fast disk, a full chunk delays a command by milliseconds, and the processor is often the limit. Small chunks then
// make the commands' latency worse. A snapshot that a caller waits for has full chunks too.

const (
	fullChunkBytes  = 512 << 10
	smallChunkBytes = 64 << 10
	// fastDisk is the speed, in bytes a second, from which one chunk shows that the disks are fast. A slow chunk shows
	// less, because it may have waited for the processor.
	fastDisk = 20e6
	// longestPause limits the pause after a chunk, which may have taken long for another reason than the disk.
	longestPause = 20 * time.Millisecond
)

// A storedChunk describes the latest chunk of a snapshot.
type storedChunk struct {
	bytes int
	took  time.Duration // until it was committed
	total int64         // bytes of the snapshot so far
}

func (c storedChunk) wasFast() bool { return float64(c.bytes) >= fastDisk*c.took.Seconds() }

// A nextChunk says how to write the next chunk of a snapshot.
type nextChunk struct {
	bytes int
	pause time.Duration // before it is sent
}

// A pace plans the next chunk. It must not wait for Apply.
type pace func(storedChunk) nextChunk

// fullPace is the pace of a load, which has no commands to make room for.
func fullPace(storedChunk) nextChunk { return nextChunk{bytes: fullChunkBytes} }

// slowPace plans a chunk on a slow disk. The log has grown by logGrowth bytes since the snapshot began.
func slowPace(last storedChunk, logGrowth int64) nextChunk {
	if behind := logGrowth - last.total; behind > 0 {
		return nextChunk{bytes: int(min(max(behind, smallChunkBytes), fullChunkBytes))}
	}

	// Without a pause, even small chunks leave the disk no time to work off the commands that wait after a flush.
	return nextChunk{
		bytes: smallChunkBytes,
		pause: min(last.took, longestPause),
	}
}

// paceFrom returns the pace of one snapshot, which was captured at some progress.
func (r *Replica[R]) paceFrom(captured progress) pace {
	// A busy processor can delay the first chunks, so the previous snapshot counts too. Older ones do not,
	// because a disk can become slow, as when its burst credits run out.
	fast := r.hadFastChunk.Swap(false)

	return func(last storedChunk) nextChunk {
		if last.wasFast() {
			fast = true
			r.hadFastChunk.Store(true)
		}
		if fast || r.snapshotCallers.Load() > 0 {
			return fullPace(last)
		}
		return slowPace(last, r.logBytes.Load()-captured.bytes)
	}
}
