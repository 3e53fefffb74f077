package storage

import (
	"fmt"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/disk/directio"
)

const (
	// streamAbove is the size of entry data above which a batch of journal frames (a round) is
	// written in pieces instead of being encoded in one buffer. A round can hold everything that
	// the node has in flight, and after a restart a whole journal file.
	streamAbove = 1 << 20
	streamPiece = 1 << 20
)

func entryBytes(frames []Frame) (size int64) {
	for i := range frames {
		for k := range frames[i].Entries {
			size += int64(len(frames[i].Entries[k].Data))
		}
	}
	return size
}

// putFrames writes frames to the journal under header h and syncs them. The caller holds
// writing.
func (j *journal) putFrames(h roundHeader, frames []Frame) (err error) {
	w := &j.writing
	frames, omitted := withReferences(frames)

	w.buf = emptyRound(w.buf)
	if entryBytes(frames) <= streamAbove {
		w.buf = appendBody(w.buf, frames)
		err = j.putRound(h)
	} else {
		err = j.streamRound(h, frames)
	}
	if err == nil {
		j.countOmitted(omitted)
	}
	return err
}

// streamRound writes frames to the journal in pieces. The bytes and their order are the same as
// from a single buffer. It encodes the frames twice, first for the length and checksum in the
// header.
func (j *journal) streamRound(h roundHeader, frames []Frame) error {
	w := &j.writing
	var size int64
	emitBody(frames, func(b []byte) {
		size += int64(len(b))
		h.bodyCRC = codec.UpdateChecksum(h.bodyCRC, b)
	})
	if size > math.MaxUint32 {
		return fmt.Errorf("storage: a write of %d bytes is too large for the journal", size)
	}
	h.bodyLen = uint32(size)
	putRoundHeader(w.buf, j.key, h)

	if err := j.growFile(h.offset, h.end()); err != nil {
		return fmt.Errorf("storage: grow the journal: %w", err)
	}
	if cap(w.buf) < streamPiece || !directio.Aligned(w.buf) {
		w.buf = append(directio.Alloc(streamPiece)[:0], w.buf...)
	}

	var err error
	at := h.offset
	flush := func() {
		if err == nil {
			err = w.direct.write(w.file, padPage(w.buf), at)
		}
		at += streamPiece
		w.buf = w.buf[:0]
	}
	emitBody(frames, func(b []byte) {
		for len(b) > 0 {
			n := min(len(b), streamPiece-len(w.buf))
			w.buf = append(w.buf, b[:n]...)
			b = b[n:]
			if len(w.buf) == streamPiece {
				flush()
			}
		}
	})
	flush()
	if err != nil {
		return fmt.Errorf("storage: write the journal: %w", err)
	}

	return j.finishRound(h)
}

// emitBody passes to emit the encoding of frames, without copying entry data. emit must not
// retain its argument.
func emitBody(frames []Frame, emit func([]byte)) {
	var b []byte
	for i := range frames {
		f := &frames[i]
		if f.Kind != FrameAppend && f.Kind != FrameCarry {
			b = appendJournalFrame(b[:0], f)
			emit(b)
			continue
		}

		b = appendFrameHead(b[:0], f.Kind, f.Group, f.Replica)
		b = appendEntriesHead(appendHardState(b, f.Hard), f.Entries)
		emit(b)
		for k := range f.Entries {
			b = appendEntryHead(b[:0], &f.Entries[k])
			emit(b)
			emit(f.Entries[k].Data)
		}
	}
}
