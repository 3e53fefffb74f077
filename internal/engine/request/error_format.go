package request

import (
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/engine/machine/messageid"
	"github.com/stelelog/stele/internal/engine/partition"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// An error in a response, after its code:
//
//	offset size
//	     2    1  outcome       0 unknown, 1 retry, 2 refused
//	     3    1  n             number of fields
//	     4  8*n  fields        the numeric fields of the error's type
//	            text           the rest
//
// A decoded error has the type or sentinel, the outcome and the text of the original. An error
// of an unlisted type keeps only its outcome and text. Code 40 answers a batch with message IDs,
// and is followed by the results of package messageid instead.
const (
	codeOther       byte = 1
	codeIncarnation byte = 2
	codeSealed      byte = 3
	codeCorrupt     byte = 4
	codeProducer    byte = 5 // unknown producer
	codeOverloaded  byte = 6
	codeClosed      byte = 7
	codeNotReadable byte = 8
	codeDeleted     byte = 9
	codeNoReplica   byte = 10
	codeRetired     byte = 11
	codePassed      byte = 12
	codeNotYet      byte = 13
	codeTrimmed     byte = 14

	codeTooLarge   byte = 32
	codeOutOfRange byte = 33
	codeBehind     byte = 34
	codeFenced     byte = 35
	codeOutOfOrder byte = 36
	codeNotLeader  byte = 37
	codeDiskFull   byte = 38
	codeConflict   byte = 39
	codeResults    byte = 40

	maxErrorText   = 1 << 12
	maxErrorFields = 4
)

// sentinel returns the sentinel error of a code, or nil if the code has none.
func sentinel(code byte) error {
	switch code {
	case codeIncarnation:
		return record.ErrTopicIncarnationMismatch
	case codeSealed:
		return record.ErrSealed
	case codeCorrupt:
		return record.ErrCorruptBatch
	case codeProducer:
		return record.ErrUnknownProducer
	case codeOverloaded:
		return record.ErrOverloaded
	case codeClosed:
		return record.ErrPartitionClosed
	case codeNotReadable:
		return record.ErrNotReadable
	case codeDeleted:
		return record.ErrTopicDeleted
	case codeNoReplica:
		return record.ErrNoReplica
	case codeRetired:
		return record.ErrRetired
	case codePassed:
		return partition.ErrSuperseded
	case codeNotYet:
		return ErrUndeleting
	case codeTrimmed:
		return wire.ErrTrimmed
	}

	return nil
}

// EncodeError returns a response that carries err.
func EncodeError(err error) []byte {
	if results, ok := errors.AsType[messageid.Results](err); ok {
		return results.Append([]byte{wire.Version, codeResults})
	}
	code, fields := classify(err)
	b := []byte{wire.Version, code, byte(raftlog.OutcomeOf(err)), byte(len(fields))}
	for _, f := range fields {
		b = binary.LittleEndian.AppendUint64(b, f)
	}
	text := err.Error()
	return append(b, text[:min(len(text), maxErrorText)]...)
}

// classify returns the code and the fields of an error.
func classify(err error) (byte, []uint64) {
	var (
		large      *record.TooLargeError
		outOfRange *record.OutOfRangeError
		behind     *record.BehindError
		fenced     *record.FencedError
		outOfOrder *record.OutOfOrderError
		notLeader  *raftlog.NotLeaderError
		conflict   *record.ConflictError
		diskFull   *raftlog.DiskFullError
	)
	switch {
	case errors.As(err, &large):
		return codeTooLarge, []uint64{uint64(large.Size), uint64(large.Max)}
	case errors.As(err, &outOfRange):
		return codeOutOfRange, []uint64{uint64(outOfRange.Offset), uint64(outOfRange.Start), uint64(outOfRange.End)}
	case errors.As(err, &behind):
		return codeBehind, []uint64{uint64(behind.Seen), uint64(behind.HighWatermark)}
	case errors.As(err, &fenced):
		return codeFenced, []uint64{uint64(fenced.Producer), uint64(fenced.Epoch), uint64(fenced.Current)}
	case errors.As(err, &outOfOrder):
		return codeOutOfOrder, []uint64{uint64(outOfOrder.Producer), uint64(outOfOrder.Epoch), uint64(outOfOrder.First), uint64(outOfOrder.Next)}
	case errors.As(err, &notLeader):
		return codeNotLeader, []uint64{uint64(notLeader.Group), uint64(notLeader.Leader), uint64(notLeader.Node)}
	case errors.As(err, &conflict):
		return codeConflict, []uint64{uint64(conflict.Expected), uint64(conflict.Next)}
	case errors.As(err, &diskFull):
		return codeDiskFull, []uint64{uint64(diskFull.Left), uint64(diskFull.Reserve)}
	case errors.Is(err, raftlog.ErrOverloaded): // raft's own refusal, as well as that of a partition
		return codeOverloaded, nil
	}

	for code := codeIncarnation; code <= codeTrimmed; code++ {
		if errors.Is(err, sentinel(code)) {
			return code, nil
		}
	}
	return codeOther, nil
}

// decodeError is EncodeError's inverse. It never returns nil.
func decodeError(code byte, body []byte) error {
	if code == codeResults {
		results, err := messageid.DecodeResults(body)
		if err != nil {
			return raftlog.Unknown(wire.WithoutOutcome(err))
		}
		return results
	}

	if len(body) < 2 || int(body[1]) > maxErrorFields || len(body) < 2+8*int(body[1]) {
		return raftlog.Unknown(wire.Malformed("error response of %d bytes", len(body)))
	}

	var f [maxErrorFields]uint64
	for i := range int(body[1]) {
		f[i] = binary.LittleEndian.Uint64(body[2+8*i:])
	}
	text := body[2+8*int(body[1]):]
	e := &peerError{text: string(text[:min(len(text), maxErrorText)]), is: typed(code, f)}

	outcome := raftlog.Outcome(body[0])
	if outcome > raftlog.OutcomeRefused {
		outcome = raftlog.OutcomeUnknown
	}
	if e.is != nil && raftlog.OutcomeOf(e.is) == outcome {
		return e
	}
	if e.is != nil {
		e.is = wire.WithoutOutcome(e.is) // the sender wrapped it in another outcome
	}

	switch outcome {
	case raftlog.OutcomeRetry:
		return raftlog.Retry(e)
	case raftlog.OutcomeRefused:
		return raftlog.Refused(e)
	default:
		return raftlog.Unknown(e)
	}
}

// typed rebuilds the error of a code, or returns nil for an unknown code.
func typed(code byte, f [maxErrorFields]uint64) error {
	switch code {
	case codeTooLarge:
		return &record.TooLargeError{Record: -1, Size: int(f[0]), Max: int(f[1])}
	case codeOutOfRange:
		return &record.OutOfRangeError{Offset: storage.Offset(f[0]), Start: storage.Offset(f[1]), End: storage.Offset(f[2])}
	case codeBehind:
		return &record.BehindError{Seen: storage.Offset(f[0]), HighWatermark: storage.Offset(f[1])}
	case codeFenced:
		return &record.FencedError{
			Producer: record.ProducerID(f[0]),
			Epoch:    record.ProducerEpoch(f[1]),
			Current:  record.ProducerEpoch(f[2]),
		}
	case codeOutOfOrder:
		return &record.OutOfOrderError{
			Producer: record.ProducerID(f[0]),
			Epoch:    record.ProducerEpoch(f[1]),
			First:    record.Sequence(f[2]),
			Next:     record.Sequence(f[3]),
		}
	case codeNotLeader:
		return &raftlog.NotLeaderError{
			Group:  storage.GroupID(f[0]),
			Leader: storage.ReplicaID(f[1]),
			Node:   storage.NodeID(f[2]),
		}
	case codeConflict:
		return &record.ConflictError{Expected: storage.Offset(f[0]), Next: storage.Offset(f[1])}
	case codeDiskFull:
		return &raftlog.DiskFullError{Left: int64(f[0]), Reserve: int64(f[1])}
	}

	return sentinel(code)
}

// A peerError is an error returned by another node.
type peerError struct {
	text string
	is   error // nil if this release does not know the type
}

func (e *peerError) Error() string { return e.text }

// Unwrap returns the typed error, which carries the outcome.
func (e *peerError) Unwrap() error { return e.is }

// DecodeResponse returns the body of a response, or the error it carries.
func DecodeResponse(resp []byte) ([]byte, error) { return wire.DecodeResponse(resp, decodeError) }

// DecodeWith applies decode to the body of a successful response.
func DecodeWith[T any](decode func(body []byte) (T, error), resp []byte) (v T, err error) {
	body, err := DecodeResponse(resp)
	if err != nil {
		return v, err
	}
	return decode(body)
}

// StreamError decodes the error with which a peer refused a stream.
func StreamError(body []byte) error {
	if _, err := DecodeResponse(body); err != nil {
		return err
	}
	return raftlog.Unknown(fmt.Errorf("topic: a log copy was refused without a reason"))
}
