package storage

import (
	"errors"
	"fmt"
	"math"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"
	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/disk/directio"
	"github.com/stelelog/stele/internal/disk/fsync"
	"github.com/stelelog/stele/internal/disk/leftover"
	"github.com/stelelog/stele/internal/disk/shortage"
)

const (
	journalDir    = "journal"
	journalSuffix = ".journal"

	// growBy is how far a new file is zero-filled ahead of the journal's writes. Syncing an
	// overwrite takes half as long as syncing a write that extends the file. Commits wait
	// for the zeros, so a larger step shows in their latency.
	growBy = 256 << 10
	// allocateBy is how much disk space is requested ahead for the bytes that a file refers to.
	allocateBy = 4 << 20
	// largeRound is the average size of a journal write above which zero-filling the file in
	// advance costs more than it saves.
	largeRound = 32 << 10
	// keepBuffer is the largest buffer that is kept for the next journal write.
	keepBuffer = 16 << 20
	// spareFiles is the number of free files kept for reuse.
	spareFiles = 2
)

// journal writes the write-ahead log that all raft groups share, and its checkpoint table. The
// crash safety argument in recovery.go depends on the order of its writes.
type journal struct {
	fs     FS
	direct DirectFS // may be nil
	check  *dirCheck
	root   string // the data directory
	dir    string
	target int64 // full size of a file; see fileSize
	grows  bool  // Config.GrowJournal
	growth *growth
	key    uint64
	rand   func() uint64
	logger *zap.Logger

	leftovers *leftover.Set

	// writing is held during a journal write or a switch to another file.
	writing struct {
		shortage.Mutex
		gate  gate
		file  vfs.File // the current generation; nil before the first and once closed
		name  string
		at    position // end of the last synced round
		size  int64    // of the file
		buf   []byte
		zeros []byte // for growFile; dropped once a file has its size

		direct  directWriter // of file
		average int64        // moving average of the round size
		synced  syncedEnd

		firstRound int64 // bytes of the round that began the current generation

		omitted   int64 // bytes that the current generation refers to instead of holding them
		allocated int64 // end of the disk space that was requested for them
	}
	// checkpointing is held during a checkpoint. It guards rescued, the rows of failed logs in
	// the newest copy of the table.
	checkpointing sync.Mutex
	rescued       map[ReplicaID]ReplicaState
	// No other lock is taken while mu is held.
	mu struct {
		sync.Mutex
		failed     error // sticky
		files      []journalFile
		lastNumber uint64 // highest file number used
		retired    uint64 // the files up to this number are not reused
		copies     [2]tableAt
		// switched lists the logs that were replaced or removed since a running checkpoint's
		// states were captured. The value is the newest reset ID, or resetRemoved.
		switched      map[ReplicaID]uint64
		checkpointing bool
		// referenced has, by replica, an index above which no entry has a live reference.
		referenced map[ReplicaID]Index
	}
}

// tableAt identifies the journal generation at which a copy of the checkpoint table starts
// replay, if any.
type tableAt struct{ generation, salt uint64 }

// resetRemoved is the reset ID recorded for a destroyed or detached replica.
const resetRemoved = math.MaxUint64

func (j *journal) path(name string) string { return j.fs.PathJoin(j.dir, name) }

// fail makes err the error of all later calls.
func (j *journal) fail(err error) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.mu.failed == nil {
		j.mu.failed = err
	}
	return j.mu.failed
}

func (j *journal) failure() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.mu.failed == nil {
		j.mu.failed = j.check.result() // nothing is durable in a deleted file
	}
	return j.mu.failed
}

// writeRound appends frames in one atomic write (a round) and syncs them.
func (j *journal) writeRound(frames []Frame) error {
	w := &j.writing
	w.Lock()
	defer w.Unlock()

	if err := j.failure(); err != nil {
		return err
	}
	if err := w.gate.admit(frames); err != nil {
		return j.fail(err)
	}

	h := roundHeader{generation: w.at.generation, salt: w.at.salt, offset: w.at.offset}
	if err := j.putFrames(h, frames); err != nil {
		return j.fail(err)
	}

	j.noteSwitched(frames)
	j.noteReferences(frames)
	return nil
}

// rotate continues the journal in another file and returns the number of the new generation.
func (j *journal) rotate(states []ReplicaState, frames []Frame) (uint64, error) {
	w := &j.writing
	w.Lock()
	defer w.Unlock()

	if err := j.failure(); err != nil {
		return 0, err
	}
	err := w.gate.admitCapture(states)
	if err == nil {
		err = w.gate.admit(frames)
	}
	if err != nil {
		return 0, j.fail(err)
	}

	generation := w.at.generation + 1
	if err := j.begin(generation, w.at, states, frames); err != nil {
		return 0, j.fail(err)
	}

	j.forgetSwitched()
	j.noteSwitched(frames)
	j.noteReferences(frames)
	return generation, nil
}

// begin writes the replica states and frames that start a journal file, and makes that file the
// current one. The caller holds writing.
func (j *journal) begin(generation uint64, prev position, states []ReplicaState, frames []Frame) error {
	w := &j.writing
	salt := j.rand()
	taken, isNew := j.takeFile(generation, salt)
	name := journalName(taken.number)
	f, err := j.fs.OpenReadWrite(j.path(name), vfs.WriteCategoryUnspecified)
	if err != nil {
		return err
	}
	if isNew {
		// A synced round would be lost with its file if the file's name were not durable.
		if err := fsync.Dir(j.fs, j.dir); err != nil {
			return errors.Join(err, f.Close())
		}
	}

	old := w.file
	w.file = f
	w.name = name
	j.check.watchJournal(name, f)
	w.size = taken.size
	w.omitted = 0
	w.allocated = 0
	w.direct.close()
	w.direct = openDirect(j.direct, j.path(name))

	frames = append(carryFrames(states), frames...)
	if err := j.putFrames(roundHeader{generation: generation, salt: salt, prev: prev}, frames); err != nil {
		if old != nil {
			err = errors.Join(err, old.Close())
		}
		return err
	}
	w.firstRound = w.at.offset + w.omitted

	if old == nil {
		return nil
	}
	return old.Close()
}

// emptyRound resets buf to a zeroed round header.
func emptyRound(buf []byte) []byte {
	var header [headerSize]byte
	return append(buf[:0], header[:]...)
}

func appendBody(b []byte, frames []Frame) []byte {
	for i := range frames {
		b = appendJournalFrame(b, &frames[i])
	}
	return b
}

func carryFrames(states []ReplicaState) []Frame {
	frames := make([]Frame, len(states))
	for i := range states {
		st := &states[i]
		frames[i] = Frame{
			Kind:    FrameCarry,
			Group:   st.Group,
			Replica: st.Replica,
			Hard:    st.Hard,
			Entries: st.Tail,
		}
	}
	return frames
}

// putRound fills in the header of the round in buf, writes it at h.offset and syncs it. The
// caller holds writing.
func (j *journal) putRound(h roundHeader) error {
	w := &j.writing
	body := len(w.buf) - headerSize
	if int64(body) > math.MaxUint32 {
		return fmt.Errorf("storage: a write of %d bytes is too large for the journal", body)
	}

	h.bodyLen = uint32(body)
	h.bodyCRC = codec.Checksum(w.buf[headerSize:])
	putRoundHeader(w.buf, j.key, h)

	w.buf = padPage(w.buf)
	if !directio.Aligned(w.buf) {
		w.buf = append(directio.Alloc(cap(w.buf))[:0], w.buf...)
	}

	if err := j.growFile(h.offset, h.end()); err != nil {
		return fmt.Errorf("storage: grow the journal: %w", err)
	}
	if err := w.direct.write(w.file, w.buf, h.offset); err != nil {
		return fmt.Errorf("storage: write the journal: %w", err)
	}
	return j.finishRound(h)
}

// finishRound syncs the round that was just written. The caller holds writing.
func (j *journal) finishRound(h roundHeader) error {
	w := &j.writing
	end := position{generation: h.generation, salt: h.salt, offset: h.end()}
	if err := w.file.SyncData(); err != nil {
		return fmt.Errorf("storage: sync the journal: %w", err)
	}

	w.at = end
	w.average += (h.end() - h.offset - w.average) / 16
	j.recordSyncedEnd(end)
	if cap(w.buf) > keepBuffer {
		w.buf = nil
	}
	return nil
}

// padPage pads b with zeros to whole pages, which avoids a read-modify-write.
func padPage(b []byte) []byte {
	var zeros [pageSize]byte
	return append(b, zeros[:pageAlign(int64(len(b)))-int64(len(b))]...)
}

// growFile extends the file with zeros after end if a round from start to end would not fit. The
// round's sync makes the size durable. It skips the zeros on a full disk, or if this round or the
// recent ones are large.
func (j *journal) growFile(start, end int64) error {
	w := &j.writing
	f := unreserved(w.file) // do not give up reserved disk space for zeros
	if end <= w.size {
		return nil
	}

	size := end
	smallRounds := max(w.average, end-start) <= largeRound
	if target := j.fileSize(); end < target && smallRounds {
		size = min(target, (end+growBy-1)/growBy*growBy)
	}

	if n := int(size - end); len(w.zeros) < n {
		w.zeros = directio.Alloc(n)
	}
	zeros := w.zeros
	if size >= j.fileSize() {
		w.zeros = nil
	}

	for at := end; at < size; {
		n := min(size-at, int64(len(zeros)))
		err := w.direct.write(f, zeros[:n], at)
		if isNoSpace(err) {
			size = at // the zeros are optional, and the round may still fit
			break
		}
		if err != nil {
			return err
		}
		at += n
	}

	w.size = size
	j.mu.Lock()
	defer j.mu.Unlock()
	for i := range j.mu.files {
		if journalName(j.mu.files[i].number) == w.name {
			j.mu.files[i].size = size
		}
	}
	return nil
}

// needsRotation reports whether the current journal file has reached its target size.
//
// Open copies all that no checkpoint covers, which can be two files, and on a full disk that must fit in the reserve.
// The first round does not count there, because each rotation would write the entries that it carries again.
func (j *journal) needsRotation() bool {
	j.writing.Lock()
	defer j.writing.Unlock()

	size := j.writing.at.offset + j.writing.omitted
	return size >= j.fileSize() || (j.growth.low.Load() && size-j.writing.firstRound >= j.growth.replayLimit.Load())
}

// noteSwitched records the logs that the synced frames replaced or removed.
func (j *journal) noteSwitched(frames []Frame) {
	for i := range frames {
		f := &frames[i]
		var to uint64
		switch f.Kind {
		case FrameReset:
			to = f.Begin.Reset
		case FrameDestroyed, FrameSetAside:
			to = resetRemoved
		default:
			continue
		}

		j.mu.Lock()
		if j.mu.switched == nil {
			j.mu.switched = map[ReplicaID]uint64{}
		}
		j.mu.switched[f.Replica] = to
		j.mu.Unlock()
	}
}

// forgetSwitched clears the record of replaced and removed logs after new replica states were
// captured, unless a checkpoint of older states is still running.
func (j *journal) forgetSwitched() {
	j.mu.Lock()
	defer j.mu.Unlock()
	if !j.mu.checkpointing {
		clear(j.mu.switched)
	}
}

// isSwitched reports whether the log in st was replaced or removed.
func (j *journal) isSwitched(st *ReplicaState) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	to, ok := j.mu.switched[st.Replica]
	return ok && (to == resetRemoved || to != st.Log.Reset)
}

// close waits for a running round and checkpoint. Later calls return ErrClosed.
func (j *journal) close() error {
	_ = j.fail(ErrClosed)
	j.checkpointing.Lock()
	defer j.checkpointing.Unlock()
	j.writing.Lock()
	defer j.writing.Unlock()

	f := j.writing.file
	j.writing.file = nil
	j.writing.direct.close()
	if f == nil {
		return nil
	}
	return errors.Join(f.Close(), j.writing.synced.close())
}
