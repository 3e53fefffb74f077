package storage

import (
	"bufio"
	"fmt"
	"hash/crc32"
	"io"
	"math"
)

const (
	// streamAbove is the size of the carried entries above which a generation's first
	// round is written in pieces. After a restart they can fill a journal file, and
	// encoding them in one buffer would double the memory that recovery needs.
	streamAbove = 1 << 20
	streamPiece = 256 << 10
)

func carriedBytes(states []ReplicaState) (size int64) {
	for i := range states {
		for _, e := range states[i].Tail {
			size += int64(len(e.Data))
		}
	}
	return size
}

// putFirstRound writes and syncs the first round of a generation. The caller holds
// writing.
func (j *journal) putFirstRound(h roundHeader, states []ReplicaState, frames []Frame) error {
	w := &j.writing
	if j.broken.noCarry {
		states = nil
	}
	if carriedBytes(states) <= streamAbove {
		w.buf = appendBody(appendCarries(emptyRound(w.buf), states), frames)
		return j.putRound(h)
	}
	w.buf = appendBody(w.buf[:0], frames)
	var size int64
	encodeFirstRound(states, w.buf, func(b []byte) {
		size += int64(len(b))
		h.bodyCRC = crc32.Update(h.bodyCRC, castagnoli, b)
	})
	if size > math.MaxUint32 {
		return fmt.Errorf("storage: a round of %d bytes is too large for the journal", size)
	}
	h.bodyLen = uint32(size)
	header := emptyRound(nil)
	putRoundHeader(header, j.key, h)
	if err := j.growFile(h.end()); err != nil {
		return fmt.Errorf("storage: grow the journal: %w", err)
	}
	out := bufio.NewWriterSize(io.NewOffsetWriter(w.file, h.offset), streamPiece)
	write := func(b []byte) { _, _ = out.Write(b) } // Flush returns the first error
	write(header)
	encodeFirstRound(states, w.buf, write)
	write(make([]byte, h.end()-h.offset-headerSize-size))
	if err := out.Flush(); err != nil {
		return fmt.Errorf("storage: write the journal: %w", err)
	}
	return j.finishRound(h)
}

// encodeFirstRound passes to emit the bytes that appendCarries produces, without
// copying entry data, followed by rest. emit must not retain its argument.
func encodeFirstRound(states []ReplicaState, rest []byte, emit func([]byte)) {
	var b []byte
	for i := range states {
		st := &states[i]
		b = appendFrameHead(b[:0], FrameCarry, st.Group, st.Replica)
		b = appendEntriesHead(appendHardState(b, st.Hard), st.Tail)
		emit(b)
		for k := range st.Tail {
			b = appendEntryHead(b[:0], &st.Tail[k])
			emit(b)
			emit(st.Tail[k].Data)
		}
	}
	emit(rest)
}
