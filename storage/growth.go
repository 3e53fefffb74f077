package storage

import "sync/atomic"

// With Config.GrowBallast and Config.GrowJournal, a store's own files are in proportion to its
// use: what its replicas held at Open plus what was added since. With the default sizes:
//
//	use        ballast    journal file
//	< 4 MiB     16 MiB      2 MiB
//	  4 MiB     32 MiB      8 MiB
//	 28 MiB    128 MiB     56 MiB
//	 64 MiB    128 MiB    128 MiB
//
// The ballast is thus at least four times the use until it is complete. That covers what a
// checkpoint or a restart must write, which is at most the use. Neither shrinks while the store
// is open, and Open keeps the ballast that it finds. The exception is a small or filling disk,
// on which a journal file takes at most a 32nd of the space that is left.
const (
	// smallJournal is the initial size of a journal file. Each round takes at least a page, so
	// the journal would otherwise grow far beyond the records in it.
	smallJournal = 2 << 20
	// leftRatio is the disk space that is left divided by the largest growing journal file.
	leftRatio = 32
	// smallUse is the use up to which the journal keeps its initial size.
	smallUse = 4 << 20
	// pieceRatio is the size of a ballast file divided by the use that calls for one more.
	pieceRatio = 4
	// replicaUse is the use of an empty replica: a directory and a segment.
	replicaUse = 2 * pageSize
)

// growth tracks a store's use. It is safe for concurrent use.
type growth struct {
	use atomic.Int64 // bytes
	// backed is twice the ballast that the store has built up; see Store.BackedReserve.
	backed atomic.Int64
	// cramped is set while the disk is full and the ballast has not reached its full size.
	cramped atomic.Bool
	// fits is the size of a journal file that the disk has space for, or 0 before the first poll.
	fits atomic.Int64
	low  atomic.Bool // Space.Low
	// replayLimit is how much a journal file may gain while the disk is full, in bytes; see needsRotation.
	replayLimit atomic.Int64
}

// setLeft records how many bytes the store can still write.
func (g *growth) setLeft(bytes int64) {
	g.fits.Store(max(smallJournal, bytes/leftRatio&^(pageSize-1)))
}

// piecesFor returns the number of ballast files of the given size that use calls for.
func piecesFor(use, piece int64) int {
	return int(min(1+use/(piece/pieceRatio), ballastPieces))
}

// journalSizeFor returns the size of a growing journal file, without an upper limit. It stays
// ahead of a steady writer, whose first checkpoints are therefore few.
func journalSizeFor(use int64) int64 {
	if use < smallUse {
		return smallJournal
	}
	return 2 * use
}

// useOfFrames returns the bytes that frames will add to the logs.
func useOfFrames(frames []Frame) (use int64) {
	for i := range frames {
		if frames[i].Kind == FrameCreated {
			use += replicaUse
		}
		use += useOfEntries(frames[i].Entries)
	}
	return use
}

func useOfEntries(entries []Entry) (use int64) {
	for i := range entries {
		use += frameHeader + int64(len(entries[i].Data))
	}
	return use
}

// useOfStates returns a lower bound on the bytes that replicas hold. Of sealed segments, whose
// sizes only the file system knows, it counts the frame headers.
func useOfStates(states []ReplicaState) (use int64) {
	for i := range states {
		log := &states[i].Log
		use += replicaUse + log.SegBytes + useOfEntries(states[i].Tail)
		if log.Exists && log.SegIndex > log.StartIndex {
			use += frameHeader * int64(log.SegIndex-log.StartIndex-1)
		}
	}
	return use
}

// fullSize returns the size that a journal file may grow to on this disk.
func (j *journal) fullSize() int64 {
	if fits := j.growth.fits.Load(); j.grows && fits != 0 {
		return min(j.target, fits)
	}
	return j.target
}

// largestSpare returns the size of the largest free file that is worth keeping. A full disk does
// not lower the limit: another program could take the freed space before a smaller file does.
func (j *journal) largestSpare() int64 {
	if j.growth.low.Load() {
		return 2 * j.target
	}
	return 2 * j.fullSize()
}

// fileSize returns the size at which the journal moves to another file.
func (j *journal) fileSize() int64 {
	size := j.fullSize()
	if j.grows {
		size = min(size, journalSizeFor(j.growth.use.Load()))
	}
	if j.growth.cramped.Load() {
		// Reuse files early, or elections and acknowledgements would use up a small ballast.
		size = min(size, max(smallJournal, j.growth.backed.Load()/16))
	}
	return size
}
