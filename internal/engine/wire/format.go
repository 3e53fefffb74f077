// Package wire encodes the requests, responses and streams that topic managers
// exchange. Package topic encodes the messages made of its public types: errors,
// fetch and close.
package wire

import (
	"encoding/binary"
	"fmt"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Calls between managers. Integers are little-endian. Every request begins
// with the partition that it is for:
//
//	offset size
//	     0    1  version       1
//	     1    1  flags         offsets: 1 linearizable; 0 for the others
//	     2   16  incarnation   of the topic
//	    18    4  partition
//
// The rest depends on the method:
//
//	topic.produce   22    8  term          of the presumed leader; 0 if unknown
//	                30       batch
//	topic.fetch     22    8  from          offset
//	                30    8  seen          the reader's high watermark
//	                38    4  max bytes
//	                42    4  wait          at most this long for records, in ms
//	topic.offsets   22                     nothing more
//	topic.since     22    8  stamp         ms since 1970 UTC
//	topic.seal      22                     nothing more
//	topic.close     22    1  kind          of the entry: 4 retire, 5 restore
//	                23    8  deletion
//	topic.transfer  22    8  replica       the new leader
//	topic.left      22    8  group         of the partition
//	                30    8  replica
//	topic.clock     22                     nothing more
//	topic.time      22                     nothing more; incarnation and partition are 0
//	topic.sums      22    8  from          the first entry of a segment
//	                30    8  last          optional, from cluster version 9: requests one digest,
//	                                       of the entries up to this one; from may be any entry
//	topic.growth    22    8  replica       the requester, which is copying the log
//	                30    8  segment       the log's end in the previous response: the first
//	                38    8  bytes         entry of its last segment, and that segment's size;
//	                                       both 0 in the first request
//
// A response encodes the operation's error, so that errors work over any transport:
//
//	0    1  version       1
//	1    1  code          0: no error; see request/error_format.go
//
// Without an error, the rest depends on the method:
//
//	topic.produce    2    8  base offset   of the batch
//	topic.fetch      2    8  start         first offset that the partition holds
//	                10    8  high watermark
//	                18    8  next          offset of the next fetch
//	                26       batches
//	topic.offsets    2    8  start
//	                10    8  high watermark
//	topic.since      2    8  start         as for topic.offsets, linearizable
//	                10    8  high watermark
//	                18    8  offset        of the first record appended at the
//	                                       stamp or later; the high watermark if
//	                                       there is none
//	topic.seal       2                     nothing more
//	topic.close      2                     nothing more
//	topic.transfer   2                     nothing more
//	topic.left       2    1  status        a LeftStatus, after a linearizable read
//	topic.clock      2    8  now           by the node's clock, ms since 1970 UTC
//	topic.time       2    8  now           as for topic.clock, but the node need not hold
//	                                       the partition
//	topic.sums       2   48  per segment from there on that was verified here, oldest
//	                         first: its first entry (8), its last (8), its SHA-256
//	topic.growth     2    8  segment       the log's end, as in the request
//	                10    8  bytes
//	                18    8  growth        bytes appended since the end in the request
const (
	MethodProduce  = "topic.produce"
	MethodFetch    = "topic.fetch"
	MethodOffsets  = "topic.offsets"
	MethodSince    = "topic.since"
	MethodSeal     = "topic.seal"
	MethodClose    = "topic.close"
	MethodTransfer = "topic.transfer"
	MethodLeft     = "topic.left"
	MethodClock    = "topic.clock"
	MethodTime     = "topic.time"
	MethodSums     = "topic.sums"
	MethodGrowth   = "topic.growth"

	Version = 1

	AddressSize = 22
	HeadSize    = 2

	FlagLinearizable = 1

	CodeNone byte = 0
)

// Address identifies a partition of a topic incarnation.
type Address struct {
	Incarnation storage.Incarnation
	Partition   uint32
}

func (a Address) String() string { return fmt.Sprintf("%v/%d", a.Incarnation, a.Partition) }

func (a Address) Append(b []byte, flags byte) []byte {
	b = append(b, Version, flags)
	b = append(b, a.Incarnation[:]...)
	return binary.LittleEndian.AppendUint32(b, a.Partition)
}

// DecodeAddress reads the beginning of a request, and returns what follows.
func DecodeAddress(req []byte) (a Address, flags byte, rest []byte, err error) {
	switch {
	case len(req) < AddressSize:
		return a, 0, nil, Malformed("request of %d bytes", len(req))
	case req[0] != Version:
		return a, 0, nil, Malformed("request of version %d, this build knows %d", req[0], Version)
	}
	copy(a.Incarnation[:], req[2:])
	a.Partition = binary.LittleEndian.Uint32(req[18:])
	return a, req[1], req[AddressSize:], nil
}

// Malformed returns the error for an invalid message. Its outcome is Refused.
func Malformed(format string, args ...any) error {
	return raftlog.Refused(fmt.Errorf("topic: malformed message: %s", fmt.Sprintf(format, args...)))
}

// EncodeProduce copies the batch.
func EncodeProduce(a Address, term storage.Term, batch []byte) []byte {
	b := a.Append(make([]byte, 0, AddressSize+8+len(batch)), 0)
	b = binary.LittleEndian.AppendUint64(b, uint64(term))
	return append(b, batch...)
}

// DecodeProduce returns a batch that aliases body.
func DecodeProduce(body []byte) (term storage.Term, batch []byte, err error) {
	if len(body) < 8 {
		return 0, nil, Malformed("produce request of %d bytes", len(body))
	}
	return storage.Term(binary.LittleEndian.Uint64(body)), body[8:], nil
}

// ResponseHead returns the header of a successful response, with capacity for size more bytes.
func ResponseHead(size int) []byte {
	return append(make([]byte, 0, HeadSize+size), Version, CodeNone)
}

// DecodeResponse returns the body of a response, or the error it carries. A malformed response
// has an unknown outcome.
func DecodeResponse(resp []byte, decodeError func(code byte, body []byte) error) ([]byte, error) {
	switch {
	case len(resp) < HeadSize:
		return nil, raftlog.Unknown(Malformed("response of %d bytes", len(resp)))
	case resp[0] != Version:
		return nil, raftlog.Unknown(Malformed("response of version %d, this build knows %d", resp[0], Version))
	case resp[1] != CodeNone:
		return nil, decodeError(resp[1], resp[HeadSize:])
	}
	return resp[HeadSize:], nil
}

func EncodeProduced(base storage.Offset) []byte { return AppendOffset(ResponseHead(8), base) }

func DecodeProduced(body []byte) (storage.Offset, error) {
	if len(body) != 8 || ReadOffset(body) < 0 {
		return 0, raftlog.Unknown(Malformed("produce response of %d bytes", len(body)))
	}
	return ReadOffset(body), nil
}

// Offsets is the readable range of a partition.
type Offsets struct {
	Start, End storage.Offset
	At         storage.Offset // result of a search by time
}

func EncodeSince(a Address, stamp int64) []byte {
	return AppendOffset(a.Append(make([]byte, 0, AddressSize+8), 0), storage.Offset(stamp))
}

func DecodeSince(body []byte) (stamp int64, err error) {
	if len(body) != 8 {
		return 0, Malformed("time search request of %d bytes", len(body))
	}
	return int64(ReadOffset(body)), nil
}

func EncodeSinceResponse(o Offsets) []byte {
	return AppendOffset(AppendOffset(AppendOffset(ResponseHead(24), o.Start), o.End), o.At)
}

func DecodeSinceResponse(body []byte) (o Offsets, err error) {
	if len(body) != 24 {
		return o, raftlog.Retry(Malformed("time search response of %d bytes", len(body)))
	}
	o = Offsets{Start: ReadOffset(body), End: ReadOffset(body[8:]), At: ReadOffset(body[16:])}
	if o.Start < 0 || o.At < o.Start || o.End < o.At {
		return o, raftlog.Retry(Malformed("time search result %d outside [%d, %d)", o.At, o.Start, o.End))
	}
	return o, nil
}

func EncodeOffsets(o Offsets) []byte {
	return AppendOffset(AppendOffset(ResponseHead(16), o.Start), o.End)
}

func DecodeOffsets(body []byte) (o Offsets, err error) {
	if len(body) != 16 {
		return o, raftlog.Retry(Malformed("offsets response of %d bytes", len(body)))
	}
	o = Offsets{Start: ReadOffset(body), End: ReadOffset(body[8:])}
	if o.Start < 0 || o.End < o.Start {
		return o, raftlog.Retry(Malformed("offsets [%d, %d)", o.Start, o.End))
	}
	return o, nil
}

func AppendOffset(b []byte, o storage.Offset) []byte {
	return binary.LittleEndian.AppendUint64(b, uint64(o))
}

func ReadOffset(b []byte) storage.Offset { return storage.Offset(binary.LittleEndian.Uint64(b)) }

// RecordOverhead bounds the bytes that a batch adds to a record: varints of 5, 10, 5, 5
// and 5 bytes.
const RecordOverhead = 40
