package topic

import (
	"encoding/binary"
	"slices"
)

// A data batch of format 2 has clauses between its header and its records. It
// needs cluster version 4.
//
//	offset size
//	    16    1  format    2
//	    19    1  n         size of all clauses, not 0
//	    80    n  clauses   by rising type, each: type (1), length (1), body
//	  80+n       records
//
// The bodies are:
//
//	1 condition   8  offset that the first record must get
//	2 relay          a span; see package relay
//	3 compacted      compact.Origin of the pass that wrote the batch; its offsets may
//	                 have holes. It appears in logs inside Keep commands and in
//	                 restored topics, where it may have no records; see staged.go
//	4 fan-out        a span; see package fanstate
//
// An unknown type stops the replica, as an unknown kind does.
const (
	clauseFormat   = 2
	offClausesSize = offReserved

	// maxEnvelope is the room beyond MaxBatchSize for clauses, and for a command
	// that contains a batch.
	maxEnvelope = 512
)

type clauseType uint8

const (
	clauseCondition clauseType = 1
	clauseRelay     clauseType = 2
	clauseCompacted clauseType = 3
	clauseFanout    clauseType = 4
)

// sizes returns the range of a body's length, or zeros for an unknown type.
func (t clauseType) sizes() (least, most int) {
	switch t {
	case clauseRelay:
		return 22, 64
	case clauseCondition:
		return 8, 8
	case clauseCompacted:
		return 2, 18
	case clauseFanout:
		return 7, 58
	}
	return 0, 0
}

// maxSize returns the size limit of a batch with b's header.
func (b Batch) maxSize() int64 {
	if b.hasClauses() || b.Kind() == kindCommand {
		return MaxBatchSize + maxEnvelope
	}
	return MaxBatchSize
}

func (b Batch) hasClauses() bool { return b.data[offFormat] == clauseFormat && b.Kind() == KindData }

func (b Batch) clausesEnd() int { return batchHeader + int(b.data[offClausesSize]) }

// clause returns the body of a clause of a valid batch, or nil.
func (b Batch) clause(t clauseType) []byte {
	for rest := b.data[batchHeader:b.clausesEnd()]; len(rest) > 0; rest = rest[2+int(rest[1]):] {
		if clauseType(rest[0]) == t {
			return rest[2:][:rest[1]]
		}
	}
	return nil
}

// withClause returns a copy of a data batch with one more clause, whose type must
// be above those it has.
func (b Batch) withClause(t clauseType, body []byte) Batch {
	out := Batch{slices.Concat(b.data[:b.clausesEnd()], []byte{byte(t), byte(len(body))}, body, b.records())}
	out.data[offFormat] = clauseFormat
	out.data[offClausesSize] += byte(2 + len(body))
	binary.LittleEndian.PutUint32(out.data[offLength:], uint32(len(out.data)))
	out.sign()
	return out
}

var errUnknownClause = corrupt("unknown clause")

// checkFormat validates the format byte and the clauses.
func (b Batch) checkFormat() error {
	switch size := b.data[offClausesSize]; {
	case b.hasClauses():
		if size == 0 || b.clausesEnd() > len(b.data) {
			return corrupt("%d bytes of clauses in a batch of %d", size, len(b.data))
		}
	case b.data[offFormat] != batchFormat:
		return corrupt("unknown format %d", b.data[offFormat])
	case size != 0:
		return corrupt("reserved byte %d", size)
	}
	var last clauseType
	for rest := b.data[batchHeader:b.clausesEnd()]; len(rest) > 0; rest = rest[2+int(rest[1]):] {
		t := clauseType(rest[0])
		least, most := t.sizes()
		if most == 0 {
			return errUnknownClause
		}
		if t <= last || len(rest) < 2 || int(rest[1]) < least || int(rest[1]) > min(most, len(rest)-2) {
			return corrupt("malformed clause %d", t)
		}
		last = t
	}
	return nil
}

// knownFormat reports whether this build knows b's format and clause types.
func (b Batch) knownFormat() bool {
	return b.data[offFormat] == batchFormat || b.hasClauses() && b.checkFormat() != errUnknownClause
}
