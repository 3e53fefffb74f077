package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"

	"github.com/stelelog/stele/internal/codec"
)

// This file defines the formats of the journal and the checkpoint table. Integers in headers
// are little-endian, and "uvarint" is that of encoding/binary. Each unit starts with a 64-byte
// header that lies within one sector.
//
// # Journal file: <dir>/journal/<number>.journal
//
// A file holds one generation of the journal at a time. Once the checkpoint table no longer
// needs it, a later generation overwrites it from the start, so zeros or stale data may follow
// the last round.
//
//	      page 0                       page k
//	+----------------------------+   +----------------+   +----
//	| round: header, body, zeros |   | round: header, |   | ...
//	| (prev, carries, frames)    |   | body, zeros    |   |
//	+----------------------------+   +----------------+   +----
//
// A round begins on a page of 4096 bytes. Its header:
//
//	 0  u32  crc32c of bytes 4..64 of the header, begun not at 0 but at the key:
//	         its two halves, one xor the other
//	 4  4    "SJR" and the version, 1
//	 8  u64  generation, from 1
//	16  u64  salt of the generation: random, drawn anew each time
//	24  u64  offset of the round in the file; 0: the first round
//	32  u64  first round: generation of the predecessor, else 0
//	40  u64  first round: salt of the predecessor, else 0
//	48  u64  first round: proven end of the predecessor, in bytes, else 0
//	56  u32  length of the body
//	60  u32  crc32c of the body
//	64  ...  body: consecutive frames; may be empty
//
// A round is valid if both checksums match, its generation and salt equal those of the file's
// first round, and its offset field is its position. The key is random per directory and stored
// only in the checkpoint table, so a producer cannot craft a record that looks like a round.
//
// # Frame
//
//	uvarint kind, group, replica, then by kind
//	append, carry:   uvarint term, vote, commit, index of the first entry (0 if
//	                 none), count; for each entry: uvarint term, u8 kind,
//	                 uvarint length, data
//	created, reset:  uvarint length and bytes of the directory, uvarint reset,
//	                 index, term, next offset; configuration
//	staged:          a reset to a log that holds entries up to the index: as a
//	                 reset, then uvarint start index, start term, segment index,
//	                 segment offset, segment bytes, aux index
//	destroyed, set aside: nothing
//
// A configuration is four lists (voters, learners, outgoing voters, next
// learners), each a uvarint count and as many uvarint ids, and a u8: 1 if the
// joint configuration leaves by itself.
//
// # Reference
//
// If bit 7 of an entry's kind is set, the whole pages of its data are in a segment of the
// replica's log, and this takes the place of its length and data:
//
//	+---------+---------------+----------------+----------+-----+------+------+
//	| uvarint | uvarint       | uvarint        | uvarint  | u32 |      |      |
//	| length  | segment index | segment offset | position | crc | head | tail |
//	+---------+---------------+----------------+----------+-----+------+------+
//
// The index and offset name the segment, and position is that of the data in it. crc is the
// crc32c of all the data. head is the data before its first page boundary in the segment, and
// tail the data after its last. At least one page lies between them.
//
// # Checkpoint table: <dir>/journal/checkpoint.0 and checkpoint.1
//
//	 0  u32  crc32c of all that follows, rows included
//	 4  4    "SCT" and the version, 1
//	 8  u64  generation of the journal at whose start the rows are true
//	16  u64  its salt
//	24  u64  key
//	32  u64  length of the rows in bytes; any later bytes are ignored
//	40  u64  number of rows
//	48  16   zeros
//	64  ...  rows, by replica
//
// A row holds: u8 status (1: live; 2: detached; 3: live, and its log failed or has no files);
// uvarint group, replica, length and bytes of the directory, term, vote, commit; configuration;
// uvarint reset, start index, start term, last index, last term, next offset, segment index,
// segment offset, segment bytes, aux index; u8 1 if files exist. With status 3, the entries
// above the last index that were applied when the generation began follow, as in an append:
// first index, count, entries.
const (
	headerSize   = 64
	pageSize     = 4096
	journalMagic = uint32('S') | uint32('J')<<8 | uint32('R')<<16 | 1<<24
	tableMagic   = uint32('S') | uint32('C')<<8 | uint32('T')<<16 | 1<<24

	// versionMask clears the version byte of a magic number.
	versionMask = 1<<24 - 1
)

// errTruncated reports input that ends inside a value.
var errTruncated = errors.New("unexpected end of data")

// errUnknown reports intact data with a value that this release does not support.
var errUnknown = errors.New("is not supported by this release")

// roundHeader is the header of a round: one atomic write and sync of the journal.
type roundHeader struct {
	generation uint64
	salt       uint64
	offset     int64
	prev       position // first round of a file only: the known durable end of the previous file
	bodyLen    uint32
	bodyCRC    uint32
}

// position is a boundary between two atomic writes (rounds) in the journal.
type position struct {
	generation uint64
	salt       uint64
	offset     int64
}

// end is the offset at which the next round begins.
func (h roundHeader) end() int64 {
	return pageAlign(h.offset + headerSize + int64(h.bodyLen))
}

func pageAlign(n int64) int64 { return (n + pageSize - 1) &^ (pageSize - 1) }

// headerCRC returns the checksum of a round header, seeded with the directory's key.
func headerCRC(key uint64, header []byte) uint32 {
	return codec.UpdateChecksum(uint32(key)^uint32(key>>32), header[4:headerSize])
}

// putRoundHeader writes h over the first 64 bytes of b.
func putRoundHeader(b []byte, key uint64, h roundHeader) {
	le := binary.LittleEndian
	le.PutUint32(b[4:], journalMagic)
	le.PutUint64(b[8:], h.generation)
	le.PutUint64(b[16:], h.salt)
	le.PutUint64(b[24:], uint64(h.offset))
	le.PutUint64(b[32:], h.prev.generation)
	le.PutUint64(b[40:], h.prev.salt)
	le.PutUint64(b[48:], uint64(h.prev.offset))
	le.PutUint32(b[56:], h.bodyLen)
	le.PutUint32(b[60:], h.bodyCRC)
	le.PutUint32(b[0:], headerCRC(key, b))
}

// parseRoundHeader parses a header and reports whether it is valid. The caller must check its
// generation, salt and offset.
func parseRoundHeader(b []byte, key uint64) (h roundHeader, ok bool) {
	le := binary.LittleEndian
	if len(b) < headerSize || le.Uint32(b[4:]) != journalMagic || le.Uint32(b) != headerCRC(key, b) {
		return h, false
	}

	h = roundHeader{
		generation: le.Uint64(b[8:]),
		salt:       le.Uint64(b[16:]),
		offset:     int64(le.Uint64(b[24:])),
		prev: position{
			generation: le.Uint64(b[32:]),
			salt:       le.Uint64(b[40:]),
			offset:     int64(le.Uint64(b[48:])),
		},
		bodyLen: le.Uint32(b[56:]),
		bodyCRC: le.Uint32(b[60:]),
	}
	return h, h.offset >= 0 && h.offset <= math.MaxInt64-2*math.MaxUint32 && h.prev.offset >= 0
}

// decoder reads the values of a journal write or checkpoint table that has passed its checksum.
type decoder struct{ codec.Decoder }

func newDecoder(b []byte) decoder { return decoder{codec.NewLenientDecoder(b, errTruncated)} }

// bool decodes a byte that must be 0 or 1.
func (d *decoder) bool() bool {
	v := d.Byte()
	if v > 1 {
		d.Fail(fmt.Errorf("flag %d %w", v, errUnknown))
	}
	return v == 1
}
