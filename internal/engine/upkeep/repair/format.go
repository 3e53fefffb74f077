package repair

import (
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/storage"
)

// The file SCRUB holds a savedRound. Releases that do not know it leave it alone. Numbers are
// little-endian.
//
//	size
//	1        version, 1
//	8        recovery epoch
//	8        when the round began, in Unix seconds
//	uvarint  number of logs, each with:
//	  8        replica
//	  8        number of resets of its log
//	  8        entry at which verification continues; 2^64-1 if it is finished
//	  uvarint  number of digests, each with:
//	    48       first entry (8), last entry (8), SHA-256
//	4        CRC-32C of the bytes above
const (
	roundVersion = 1
	minLogSize   = 25
)

var errMalformed = errors.New("malformed progress of the scrub")

func (r savedRound) encode() []byte {
	order := binary.LittleEndian
	b := order.AppendUint64([]byte{roundVersion}, r.epoch)
	b = order.AppendUint64(b, uint64(r.began.Unix()))
	b = binary.AppendUvarint(b, uint64(len(r.logs)))

	for _, id := range slices.Sorted(maps.Keys(r.logs)) {
		log := r.logs[id]
		b = order.AppendUint64(b, uint64(id))
		b = order.AppendUint64(b, log.resets)
		b = order.AppendUint64(b, uint64(log.next))
		b = binary.AppendUvarint(b, uint64(len(log.sums)))
		b = append(b, wire.EncodeSums(log.sums)...)
	}
	return order.AppendUint32(b, codec.Checksum(b))
}

func decodeRound(b []byte) (savedRound, error) {
	end := len(b) - 4
	if end < 0 || binary.LittleEndian.Uint32(b[end:]) != codec.Checksum(b[:end]) {
		return savedRound{}, errMalformed
	}

	d := codec.NewDecoder(b[:end], errMalformed)
	d.Version(roundVersion)
	r := savedRound{
		epoch: d.Fixed64(),
		began: time.Unix(int64(d.Fixed64()), 0),
		logs:  map[storage.ReplicaID]savedLog{},
	}

	for range d.Count(minLogSize) {
		id := storage.ReplicaID(d.Fixed64())
		log := savedLog{resets: d.Fixed64(), next: storage.Index(d.Fixed64())}
		for range d.Count(wire.SumSize) {
			sum := storage.SegmentSum{First: storage.Index(d.Fixed64()), Last: storage.Index(d.Fixed64())}
			d.Fill(sum.Sum[:])
			log.sums = append(log.sums, sum)
		}
		r.logs[id] = log
	}
	return r, d.End()
}

// A sumsRequest is the body of a wire.MethodSums request, whose layout is in package wire.
type sumsRequest struct {
	first storage.Index
	last  storage.Index // 0 for the recorded digests of sealed segments
}

func (q sumsRequest) append(b []byte) []byte {
	b = binary.LittleEndian.AppendUint64(b, uint64(q.first))
	if q.last == 0 {
		return b
	}
	return binary.LittleEndian.AppendUint64(b, uint64(q.last))
}

func decodeSumsRequest(b []byte) (q sumsRequest, err error) {
	if len(b) != 8 && len(b) != 16 {
		return q, wire.Malformed("digest request of %d bytes", len(b))
	}
	q.first = storage.Index(binary.LittleEndian.Uint64(b))
	if len(b) == 8 {
		return q, nil
	}

	q.last = storage.Index(binary.LittleEndian.Uint64(b[8:]))
	if q.first == 0 || q.last < q.first || q.last == finished {
		return q, wire.Malformed("digest request for entries %d to %d", q.first, q.last)
	}
	return q, nil
}
