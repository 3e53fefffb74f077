// Package forward carries the batches of many partitions to their leaders' node in
// one request. It requires cluster version 4.
//
// A response holds the results that are ready. The caller collects the rest with
// further calls, so a slow partition does not delay the others.
package forward

import (
	"bytes"
	"encoding/binary"
	"errors"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Fixed integers are little-endian; uv is an unsigned varint.
//
//	topic.forward  version 1 | id 8 | after 8 | flags 1 | n uv
//	               n * (incarnation 16 | partition uv | term uv | length uv)
//	               n * batch
//	topic.collect  version 1 | id 8
//	response       version 1 | n uv | n * (index uv | state 1 | detail)
//
//	state          detail
//	0 committed    base offset uv
//	1 synced       none
//	2 failed       length uv | error, as in a response to topic.produce
//	3 applied      base offset uv | n uv | n * (length uv | output)
//
// Flag 1 asks for state 1, and flag 2 allows state 3.
const (
	MethodForward = "topic.forward"
	MethodCollect = "topic.collect"

	// MaxBatches is the most batches in a request.
	MaxBatches = 1024
	// BatchOverhead bounds the bytes that a request adds to each batch.
	BatchOverhead = 36
	// maxOutputBytes bounds the encoded outputs in a response.
	maxOutputBytes = 64 << 10

	version = 1

	flagSyncs   = 1
	flagOutputs = 2
)

var (
	errRequest  = raftlog.Refused(errors.New("topic: malformed forward request"))
	errResponse = raftlog.Unknown(errors.New("topic: malformed forward response"))
)

// A Request asks a node to append batches, in order.
type Request struct {
	ID          uint64 // random
	After       uint64 // ID of a request to be submitted before this one, or 0
	ReportSyncs bool   // the caller wants Synced results
	WantOutputs bool   // the records are commands of a store, and the caller accepts Applied results
	Batches     []Batch
}

// A Batch is the encoded records for one partition.
type Batch struct {
	wire.Address
	Term storage.Term // of the leader that the caller knows, or 0
	Data []byte
}

// Encode copies the batches into a new slice.
func (r *Request) Encode() []byte {
	head := append(make([]byte, 0, (1+len(r.Batches))*BatchOverhead), version)
	head = binary.LittleEndian.AppendUint64(head, r.ID)
	head = binary.LittleEndian.AppendUint64(head, r.After)
	head = append(head, r.flags())
	head = binary.AppendUvarint(head, uint64(len(r.Batches)))

	parts := make([][]byte, 1+len(r.Batches))
	for i, b := range r.Batches {
		head = append(head, b.Incarnation[:]...)
		head = binary.AppendUvarint(head, uint64(b.Partition))
		head = binary.AppendUvarint(head, uint64(b.Term))
		head = binary.AppendUvarint(head, uint64(len(b.Data)))
		parts[1+i] = b.Data
	}
	parts[0] = head
	return bytes.Join(parts, nil) // unlike make, it does not clear the memory first
}

func (r *Request) flags() (flags byte) {
	if r.ReportSyncs {
		flags |= flagSyncs
	}
	if r.WantOutputs {
		flags |= flagOutputs
	}
	return flags
}

// DecodeRequest returns a request whose batches alias data.
func DecodeRequest(data []byte) (Request, error) {
	d := codec.NewDecoder(data, errRequest)
	d.Version(version)
	r := Request{ID: d.Fixed64(), After: d.Fixed64()}

	flags := d.Byte()
	r.ReportSyncs = flags&flagSyncs != 0
	r.WantOutputs = flags&flagOutputs != 0
	if flags != r.flags() {
		d.Failf("flags %d", flags)
	}

	r.Batches = make([]Batch, d.CountMax(MaxBatches, len(storage.Incarnation{})))
	if len(r.Batches) == 0 {
		d.Failf("no batches")
	}

	lengths := make([]uint64, len(r.Batches))
	for i := range r.Batches {
		b := &r.Batches[i]
		d.Fill(b.Incarnation[:])
		b.Partition = d.Uvarint32()
		b.Term = storage.Term(d.Uvarint())
		lengths[i] = d.Uvarint()
	}

	for i, n := range lengths {
		r.Batches[i].Data = d.Take(n)
	}
	return r, d.End()
}

// EncodeCollect encodes a call for further results of the request with the given ID.
func EncodeCollect(id uint64) []byte { return binary.LittleEndian.AppendUint64([]byte{version}, id) }

func decodeCollect(data []byte) (uint64, error) {
	d := codec.NewDecoder(data, errRequest)
	d.Version(version)
	id := d.Fixed64()
	return id, d.End()
}

// State is how far a batch has come.
type State byte

const (
	Committed State = iota
	Synced          // in the leader's journal; the only state that is not final
	Failed
	Applied // committed, with the outputs that the leader's copy of the store could give
)

// A Result reports the state of one batch.
type Result struct {
	Index int // in the request
	State State
	Base  storage.Offset // if Committed or Applied
	Error []byte         // if Failed

	// Outputs has what the store returned for the first records, if Applied. It may be shorter than the batch.
	Outputs [][]byte
}

// fitOutputs returns the first outputs, as many as can be encoded in room bytes, and the room that is left.
func fitOutputs(outputs [][]byte, room int) (_ [][]byte, left int) {
	for i, output := range outputs {
		size := binary.MaxVarintLen16 + len(output)
		if size > room {
			return outputs[:i], room
		}
		room -= size
	}
	return outputs, room
}

func encodeResults(results []Result) []byte {
	b := append(make([]byte, 0, 3+8*len(results)), version)
	b = binary.AppendUvarint(b, uint64(len(results)))
	for _, r := range results {
		b = append(binary.AppendUvarint(b, uint64(r.Index)), byte(r.State))
		switch r.State {
		case Committed:
			b = binary.AppendUvarint(b, uint64(r.Base))
		case Failed:
			b = append(binary.AppendUvarint(b, uint64(len(r.Error))), r.Error...)
		case Applied:
			b = codec.AppendUvarints(b, uint64(r.Base), uint64(len(r.Outputs)))
			for _, output := range r.Outputs {
				b = codec.AppendBytes(b, output)
			}
		}
	}
	return b
}

// DecodeResults decodes a response to a request of n batches. The results alias data. Its errors have
// the outcome Unknown.
func DecodeResults(data []byte, n int) ([]Result, error) {
	d := codec.NewDecoder(data, errResponse)
	d.Version(version)
	results := make([]Result, d.CountMax(2*n, 2))
	if len(results) == 0 {
		d.Failf("no results")
	}

	for i := range results {
		r := &results[i]
		r.Index = int(d.UvarintMax(uint64(n - 1)))
		r.State = State(d.Byte())
		switch r.State {
		case Committed:
			r.Base = storage.Offset(d.UvarintMax(math.MaxInt64))
		case Synced:
		case Failed:
			r.Error = d.Take(d.Uvarint())
		case Applied:
			r.Base = storage.Offset(d.UvarintMax(math.MaxInt64))
			r.Outputs = make([][]byte, d.CountMax(maxOutputBytes, 1))
			for k := range r.Outputs {
				r.Outputs[k] = d.Take(d.Uvarint())
			}
		default:
			d.Failf("state %d", r.State)
		}
	}
	return results, d.End()
}
