package storage

import (
	"bufio"
	"fmt"
	"io"
	"math"
	"slices"

	"github.com/stelelog/stele/internal/codec"
)

const (
	// streamAbove is the size of entry data above which a round is written in pieces
	// instead of being encoded in one buffer. A round can hold everything that the
	// node has in flight, and after a restart a whole journal file.
	streamAbove = 1 << 20
	streamPiece = 256 << 10
)

func entryBytes(frames []Frame) (size int64) {
	for i := range frames {
		for k := range frames[i].Entries {
			size += int64(len(frames[i].Entries[k].Data))
		}
	}
	return size
}

// putFrames writes frames as the round h and syncs it. The caller holds writing.
func (j *journal) putFrames(h roundHeader, frames []Frame) error {
	w := &j.writing
	w.buf = emptyRound(w.buf)
	if entryBytes(frames) <= streamAbove {
		w.buf = appendBody(w.buf, frames)
		return j.putRound(h)
	}
	return j.streamRound(h, frames)
}

// streamRound writes the same bytes as putRound, in the same order. It encodes the
// frames twice, first for the length and checksum in the header.
func (j *journal) streamRound(h roundHeader, frames []Frame) error {
	w := &j.writing
	var size int64
	emitBody(frames, func(b []byte) {
		size += int64(len(b))
		h.bodyCRC = codec.UpdateChecksum(h.bodyCRC, b)
	})
	if size > math.MaxUint32 {
		return fmt.Errorf("storage: a round of %d bytes is too large for the journal", size)
	}
	h.bodyLen = uint32(size)
	putRoundHeader(w.buf, j.key, h)
	if err := j.growFile(h.end()); err != nil {
		return fmt.Errorf("storage: grow the journal: %w", err)
	}
	if w.stream == nil {
		w.stream = bufio.NewWriterSize(nil, streamPiece)
	}
	w.stream.Reset(io.NewOffsetWriter(w.file, h.offset))
	write := func(b []byte) {
		// A larger write would bypass the buffer and end inside a page, which the
		// kernel may then have to read first.
		for piece := range slices.Chunk(b, streamPiece) {
			_, _ = w.stream.Write(piece) // Flush returns the first error
		}
	}
	write(w.buf)
	emitBody(frames, write)
	write(make([]byte, h.end()-h.offset-headerSize-size))
	if err := w.stream.Flush(); err != nil {
		return fmt.Errorf("storage: write the journal: %w", err)
	}
	return j.finishRound(h)
}

// emitBody passes to emit the bytes that appendBody produces, without copying entry
// data. emit must not retain its argument.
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
