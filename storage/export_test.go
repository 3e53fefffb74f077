package storage

import (
	"encoding/binary"

	"github.com/stelelog/stele/internal/codec"
)

// DecodeFrames reads the body of a round.
func DecodeFrames(body []byte) ([]Frame, error) { return decodeFrames(body) }

// EncodeFrames makes the body of a round.
func EncodeFrames(frames []Frame) []byte { return appendBody(nil, frames) }

// DecodeTable reads a copy of the checkpoint table.
func DecodeTable(b []byte) (rows []ReplicaState, err error) {
	t, err := decodeTable(b)
	if err != nil {
		return nil, err
	}
	return t.rows, nil
}

// EncodeTable makes a copy that names generation 1 with salt 2 and key 3.
func EncodeTable(rows []ReplicaState) []byte {
	return encodeTable(nil, &tableCopy{generation: 1, salt: 2, key: 3, rows: rows})
}

// SealTable fixes a table's checksum.
func SealTable(b []byte) []byte {
	if len(b) >= headerSize {
		size := min(uint64(len(b)-headerSize), binary.LittleEndian.Uint64(b[32:]))
		binary.LittleEndian.PutUint32(b, codec.Checksum(b[4:headerSize+size]))
	}
	return b
}

// SealRounds fixes the checksums of anything that looks like a round, using the key of
// EncodeTable.
func SealRounds(b []byte) []byte {
	for at := 0; at+headerSize <= len(b); at += pageSize {
		h := b[at:]
		size := binary.LittleEndian.Uint32(h[56:])
		if uint64(size) <= uint64(len(h)-headerSize) {
			binary.LittleEndian.PutUint32(h[60:], codec.Checksum(h[headerSize:headerSize+size]))
		}
		binary.LittleEndian.PutUint32(h, headerCRC(3, h))
	}
	return b
}

// ReadJournal reads the journal in a directory as Open does, and changes
// nothing.
func ReadJournal(fs FS, dir string) ([]ReplicaState, error) {
	r, err := readJournal(fs, dir)
	if err != nil {
		return nil, err
	}
	return r.states, nil
}

// TrimCount returns how many segments Trim drops.
func TrimCount(sizes []int64, whole int, limit, keep int64) int {
	return trimCount(sizes, whole, limit, keep)
}

// DurableNames counts the directories whose names the store remembers to be durable.
func (s *Store) DurableNames() int {
	s.logs.mu.Lock()
	defer s.logs.mu.Unlock()

	n := 0
	for _, names := range s.logs.mu.durable {
		n += len(names)
	}
	return n
}

// RecodeSyncedEnd parses a SYNCED record with the key of EncodeTable and encodes
// it again. It returns nil if the record is invalid.
func RecodeSyncedEnd(b []byte) []byte {
	end, ok := parseSyncedEnd(b, 3)
	if !ok {
		return nil
	}
	var out [headerSize]byte
	putSyncedEnd(&out, 3, end)
	return out[:]
}

// WithLogBuffer returns a Config whose logs buffer without starting goroutines.
func WithLogBuffer(c Config, size int64) Config {
	c.LogBufferSize, c.foreground = size, true
	return c
}

// BufferedBytes returns the memory used by log buffers.
func (s *Store) BufferedBytes() int64 { return s.logs.pool.used.Load() }

// WithReference returns e as the journal stores it if its data is at pos in the given segment.
func WithReference(e Entry, first Index, offset Offset, pos int64) Entry {
	e.ref, e.Data = newReference(&segment{first: waypoint{index: first, offset: offset}}, pos, e.Data), nil
	return e
}

// ReadReferences reads the data of the entries in st.Tail from the replica's log.
func ReadReferences(fs FS, root string, st *ReplicaState) error { return readReferences(fs, root, st) }
