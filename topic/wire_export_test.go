package topic

import (
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"github.com/stelelog/stele/internal/engine/partition"
	"github.com/stelelog/stele/internal/engine/producer/forward"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// Wire formats, exported for tests.

// EncodeError returns the response that carries err.
func EncodeError(err error) []byte { return request.EncodeError(err) }

// DecodeResponse returns the error of a response, or nil.
func DecodeResponse(resp []byte) error {
	_, err := request.DecodeResponse(resp)
	return err
}

// DecodeForwarded returns the error in a response to a forward request of one batch, or nil.
func DecodeForwarded(resp []byte) error {
	results, err := forward.DecodeResults(resp, 1)
	if err != nil || results[0].State != forward.Failed {
		return err
	}
	return DecodeResponse(results[0].Error)
}

// WireExample is a request or response.
type WireExample struct {
	Name  string
	Bytes []byte
}

// WireExamples returns one of each kind.
func WireExamples(i storage.Incarnation) []WireExample {
	a := address{Incarnation: i, Partition: 5}
	fetched := make([]byte, fetchedHead, fetchedHead+3)
	putFetched(fetched, partition.Fetched{Start: 1, HighWatermark: 9, Next: 7})
	return []WireExample{
		{"produce", wire.EncodeProduce(a, 3, []byte("batch"))},
		{"fetch", encodeFetch(a, fetchCall{partition.FetchRequest{From: 4, MaxBytes: 1 << 20, Seen: 8}, 500})},
		{"offsets", a.Append(nil, wire.FlagLinearizable)},
		{"seal", a.Append(nil, 0)},
		{"produced", wire.EncodeProduced(11)},
		{"fetched", append(fetched, "xyz"...)},
		{"offsets_are", wire.EncodeOffsets(offsets{Start: 2, End: 12})},
		{"sealed", wire.ResponseHead(0)},
		{"since", wire.EncodeSince(a, 1_700_000_000_000)},
		{"since_is", wire.EncodeSinceResponse(offsets{Start: 2, End: 12, At: 7})},
		{"transfer", wire.EncodeTransfer(a, 21)},
		{"clock", a.Append(nil, 0)},
		{"sums_are", append(wire.ResponseHead(0), wire.EncodeSums([]storage.SegmentSum{{First: 2, Last: 9, Sum: [32]byte{1, 2}}, {First: 10, Last: 10}})...)},
		{"clock_is", wire.EncodeClock(time.UnixMilli(1_700_000_000_000))},
		{"close", append(a.Append(nil, 0), encodeClose(record.KindRestore, 300)...)},
		{"time", address{}.Append(nil, 0)},
	}
}

// DecodeAll runs every decoder on data.
func DecodeAll(data []byte) []error {
	_, _, body, err := wire.DecodeAddress(data)
	_, _, produce := wire.DecodeProduce(body)
	_, fetch := decodeFetch(body)
	_, produced := request.DecodeWith(wire.DecodeProduced, data)
	_, fetched := decodeFetched(data)
	_, are := request.DecodeWith(wire.DecodeOffsets, data)
	_, since := wire.DecodeSince(body)
	_, sinceIs := request.DecodeWith(wire.DecodeSinceResponse, data)
	_, transfer := wire.DecodeTransfer(body)
	_, clock := request.DecodeWith(wire.DecodeClock, data)
	_, _, closes := decodeClose(body)
	return []error{err, produce, fetch, produced, fetched, are, since, sinceIs, transfer, clock, closes}
}

// EncodeProduce encodes a produce request.
func EncodeProduce(i storage.Incarnation, partition uint32, batch []byte) []byte {
	return wire.EncodeProduce(address{Incarnation: i, Partition: partition}, 0, batch)
}

// DecodeProduced decodes a produce response.
func DecodeProduced(resp []byte) (storage.Offset, error) {
	return request.DecodeWith(wire.DecodeProduced, resp)
}

// EncodeClose encodes a retire or restore request.
func EncodeClose(i storage.Incarnation, partition uint32, kind record.Kind, number uint64) []byte {
	return append(address{Incarnation: i, Partition: partition}.Append(nil, 0), encodeClose(kind, number)...)
}

// EncodeSeal encodes a seal request.
func EncodeSeal(i storage.Incarnation, partition uint32) []byte {
	return address{Incarnation: i, Partition: partition}.Append(nil, 0)
}

// EncodeFetch encodes a fetch request.
func EncodeFetch(i storage.Incarnation, index uint32, from storage.Offset) []byte {
	return encodeFetch(address{Incarnation: i, Partition: index}, fetchCall{partition.FetchRequest{From: from, MaxBytes: 1 << 20}, 100})
}

// DecodeFetched returns the batches of a fetch response.
func DecodeFetched(resp []byte) ([]byte, error) {
	f, err := decodeFetched(resp)
	return f.Data, err
}

// EncodeFill encodes a replica's request for a log copy.
func EncodeFill(i storage.Incarnation, partition uint32, g storage.GroupID, r storage.ReplicaID) []byte {
	return wire.FillRequest{Address: address{Incarnation: i, Partition: partition}, Group: g, Replica: r}.Encode()
}

// RefusedFill returns the error in the response to a log copy request, or nil.
func RefusedFill(r io.Reader) error {
	kind, body, err := wire.ReadFill(r, nil)
	if err == nil && kind == wire.FillRefused {
		err = request.StreamError(body)
	}
	return err
}

// Unstarted returns a manager that has its table of methods and nothing else.
func Unstarted() *Manager {
	m := new(Manager)
	m.rpcs = m.rpcTable()
	return m
}

// ForeignRequest returns a well-formed request of any RPC or stream method, for the given
// partition, group and replica.
func ForeignRequest(method string, i storage.Incarnation, partition uint32, g storage.GroupID, r storage.ReplicaID, batch []byte) ([]byte, error) {
	a := address{Incarnation: i, Partition: partition}
	switch method {
	case wire.MethodProduce:
		return wire.EncodeProduce(a, 0, batch), nil
	case forward.MethodForward:
		return (&forward.Request{ID: rand.Uint64(), Batches: []forward.Batch{{Address: a, Data: batch}}}).Encode(), nil
	case wire.MethodFetch:
		return EncodeFetch(i, partition, 0), nil
	case wire.MethodOffsets, wire.MethodSeal, wire.MethodClock:
		return a.Append(nil, 0), nil
	case methodFeature, methodAwait:
		return append(a.Append(nil, 0), make([]byte, 12)...), nil
	case wire.MethodSince:
		return wire.EncodeSince(a, 0), nil
	case wire.MethodClose:
		return EncodeClose(i, partition, record.KindRetire, 1), nil
	case wire.MethodTransfer:
		return wire.EncodeTransfer(a, r), nil
	case wire.MethodLeft:
		return wire.EncodeLeft(a, g, r, wire.CopyEnd{}), nil
	case wire.MethodGrowth:
		return wire.EncodeGrowthRequest(a, r, wire.LogEnd{}), nil
	case wire.MethodSums:
		return binary.LittleEndian.AppendUint64(a.Append(nil, 0), 0), nil
	case wire.MethodFill, wire.MethodFrames, wire.MethodAside:
		return wire.FillRequest{Address: a, Group: g, Replica: r, Next: 2}.Encode(), nil
	}
	return nil, fmt.Errorf("no request of %q", method)
}
