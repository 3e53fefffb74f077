package batch

import (
	"encoding/binary"
	"slices"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/compact"
	"github.com/stelelog/stele/internal/engine/machine/messageid"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// A data batch of format 2 has optional fields, called clauses, between its header and its records.
// It needs cluster version 4.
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
//	2 relay          a span; see package copystate, or package mirrorstate if it has 64 bytes
//	3 compacted      compact.Origin of the pass that wrote the batch; its offsets may
//	                 have holes. It appears in logs inside Keep commands and in
//	                 restored topics, where it may have no records; see partition/load.go
//	4 fan-out        a span; see package fanstate
//	5 message IDs    the terms of package messageid; needs cluster version 5
//	6 resume      1  zero. If the partition does not know the producer, any first sequence
//	                 number is accepted, as in Kafka; needs cluster version 5
//
// An unknown type stops the replica, as an unknown kind does.
const (
	clauseFormat   = 2
	offClausesSize = offReserved

	// maxEnvelope is how many bytes a batch may exceed MaxSize by if it has optional header fields
	// (clauses) or is a command, which may contain another batch.
	maxEnvelope = 512
)

type clauseType uint8

const (
	clauseCondition  clauseType = 1
	ClauseRelay      clauseType = 2
	ClauseCompacted  clauseType = 3
	ClauseFanout     clauseType = 4
	ClauseMessageIDs clauseType = 5
	clauseResume     clauseType = 6
)

// sizes returns the minimum and maximum length of the body of an optional header field of type t,
// or zeros for an unknown type.
func (t clauseType) sizes() (least, most int) {
	switch t {
	case ClauseRelay:
		return 22, 64
	case clauseCondition:
		return 8, 8
	case ClauseCompacted:
		return 2, 18
	case ClauseFanout:
		return 7, 58
	case ClauseMessageIDs:
		return messageid.TermsSize, messageid.TermsSize
	case clauseResume:
		return 1, 1
	}
	return 0, 0
}

// maxSize returns the size limit of a batch with b's header.
func (b Batch) maxSize() int64 {
	if b.HasClauses() || b.Kind() == KindCommand {
		return MaxSize + maxEnvelope
	}
	return MaxSize
}

func (b Batch) HasClauses() bool {
	return b.data[offFormat] == clauseFormat && b.Kind() == record.KindData
}

func (b Batch) clausesEnd() int { return HeaderSize + int(b.data[offClausesSize]) }

// Clause returns the body of the optional header field of type t, or nil if b has none. The batch
// must be valid.
func (b Batch) Clause(t clauseType) []byte {
	for rest := b.data[HeaderSize:b.clausesEnd()]; len(rest) > 0; rest = rest[2+int(rest[1]):] {
		if clauseType(rest[0]) == t {
			return rest[2:][:rest[1]]
		}
	}
	return nil
}

// WithClause returns a copy of a data batch with one more optional header field (clause). t must be
// greater than the types of the fields that b already has.
func (b Batch) WithClause(t clauseType, body []byte) Batch {
	out := Batch{slices.Concat(b.data[:b.clausesEnd()], []byte{byte(t), byte(len(body))}, body, b.records())}
	out.data[offFormat] = clauseFormat
	out.data[offClausesSize] += byte(2 + len(body))
	binary.LittleEndian.PutUint32(out.data[offLength:], uint32(len(out.data)))
	out.Sign()
	return out
}

var errUnknownClause = Corrupt("unknown optional header field")

// checkFormat validates the format byte and the optional header fields (clauses).
func (b Batch) checkFormat() error {
	switch size := b.data[offClausesSize]; {
	case b.HasClauses():
		if size == 0 || b.clausesEnd() > len(b.data) {
			return Corrupt("%d bytes of optional header fields in a batch of %d bytes", size, len(b.data))
		}
	case b.data[offFormat] != batchFormat:
		return Corrupt("unknown format %d", b.data[offFormat])
	case size != 0:
		return Corrupt("reserved byte %d", size)
	}

	var last clauseType
	for rest := b.data[HeaderSize:b.clausesEnd()]; len(rest) > 0; rest = rest[2+int(rest[1]):] {
		t := clauseType(rest[0])
		least, most := t.sizes()
		if most == 0 {
			return errUnknownClause
		}
		if t <= last || len(rest) < 2 || int(rest[1]) < least || int(rest[1]) > min(most, len(rest)-2) {
			return Corrupt("malformed optional header field of type %d", t)
		}
		last = t
	}
	return nil
}

// knownFormat reports whether this build knows b's format and the types of its optional header
// fields.
func (b Batch) knownFormat() bool {
	return b.data[offFormat] == batchFormat || (b.HasClauses() && b.checkFormat() != errUnknownClause)
}

func (b Batch) WithCondition(next storage.Offset) Batch {
	return b.WithClause(clauseCondition, binary.LittleEndian.AppendUint64(nil, uint64(next)))
}

// Conflict returns a *ConflictError if b is a conditional append that expects an offset other than
// next, the end of the partition.
//
// A conflicting batch consumes its sequence numbers and is remembered with the
// offset it was tested against. A delayed copy is thus refused in the same way,
// even if the partition has reached the expected offset since.
func (b Batch) Conflict(next storage.Offset) error {
	if body := b.Clause(clauseCondition); body != nil {
		if expected := storage.Offset(binary.LittleEndian.Uint64(body)); expected != next {
			return &record.ConflictError{Expected: expected, Next: next}
		}
	}
	return nil
}

// WithResume returns a copy of b that a partition accepts even if it has forgotten the
// producer, or has never seen its earlier batches.
func (b Batch) WithResume() Batch { return b.WithClause(clauseResume, []byte{0}) }

// Resumes reports whether b is to be accepted even from a producer that the partition does not
// know; see WithResume.
func (b Batch) Resumes() bool { return b.Clause(clauseResume) != nil }

func (b Batch) IsCompacted() bool { return b.Clause(ClauseCompacted) != nil }

// CheckDeletes returns ErrMissedDelete if compaction may have removed a tombstone that the reader
// of data needs. The batches in data must be valid and come from the same compaction pass
// (compact.Origin).
func CheckDeletes(g *ext.Guard, position storage.Offset, data []byte) error {
	if len(data) == 0 {
		return nil
	}
	origin, err := compact.DecodeOrigin(Of(data).Clause(ClauseCompacted))
	if err != nil {
		return raftlog.Retry(wire.WithoutOutcome(err))
	}
	if !g.Admit(position, origin.Clean, origin.Horizon) {
		return record.ErrMissedDelete
	}
	return nil
}
