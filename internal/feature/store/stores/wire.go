package stores

import (
	"encoding/binary"
	"errors"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A request goes to feature ext.Stores of any replica. The response is the store's.
//
//	version(1) | op(1) | next offset (uvarint) | body
//
// The replica first applies the entries below the offset. Op 4, from cluster version 7, has no
// body, and its response is an epoch (uvarint).
const version = 1

// wantRoom is a body for op 1 that asks for a confirmation instead of the result; see window.go. Older
// releases ignore the body, and so confirm whatever they have applied.
const wantRoom = 1

type op uint8

const (
	opResult            op = 1 // of the command before the offset
	opQuery             op = 2
	opLinearizableQuery op = 3
	opEpoch             op = 4 // of the next command
)

var (
	errMalformed  = raftlog.Refused(errors.New("stores: malformed request"))
	errNotServing = raftlog.Retry(errors.New("stores: the replica has not caught up"))
	errNoResult   = &ext.Refusal{Code: 1, Text: "stores: the replica does not have the result"}
)

type request struct {
	op   op
	next storage.Offset
	body []byte
}

func (r request) encode() []byte {
	return append(binary.AppendUvarint([]byte{version, byte(r.op)}, uint64(r.next)), r.body...)
}

func decodeRequest(b []byte) (request, error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	r := request{op(d.Byte()), storage.Offset(d.UvarintMax(math.MaxInt64)), d.Rest()}
	if r.op < opResult || r.op > opEpoch {
		d.Failf("operation %d", r.op)
	}
	return r, d.End()
}
