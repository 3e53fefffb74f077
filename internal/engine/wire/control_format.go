package wire

import (
	"encoding/binary"
	"time"

	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

func EncodeTransfer(a Address, to storage.ReplicaID) []byte {
	return binary.LittleEndian.AppendUint64(a.Append(make([]byte, 0, AddressSize+8), 0), uint64(to))
}

func DecodeTransfer(body []byte) (storage.ReplicaID, error) {
	if len(body) != 8 {
		return 0, Malformed("transfer request of %d bytes", len(body))
	}
	to := storage.ReplicaID(binary.LittleEndian.Uint64(body))
	if to == 0 {
		return 0, Malformed("transfer request without a target replica")
	}
	return to, nil
}

func EncodeClock(now time.Time) []byte {
	return binary.LittleEndian.AppendUint64(ResponseHead(8), uint64(now.UnixMilli()))
}

func DecodeClock(body []byte) (time.Time, error) {
	if len(body) != 8 {
		return time.Time{}, raftlog.Retry(Malformed("clock response of %d bytes", len(body)))
	}
	return time.UnixMilli(int64(binary.LittleEndian.Uint64(body))), nil
}

// CopyEnd is the committed end of a detached replica's log.
type CopyEnd struct {
	Last   storage.Index // last applied index
	Term   storage.Term  // term of Last
	Commit storage.Index // commit index
}

// LeftStatus is a group's response about a replica that the metadata has removed.
type LeftStatus byte

const (
	LeftWhole  LeftStatus = 0 // not in the configuration, and the group has all its entries
	LeftListed LeftStatus = 1
	LeftLonger LeftStatus = 2 // not in the configuration, but it has entries that the group lacks
)

// leftSize is the size of a topic.left request after the address: group, replica, and the
// fields of CopyEnd, 8 bytes each. The response is one byte, a LeftStatus.
const leftSize = 40

func EncodeLeft(a Address, g storage.GroupID, r storage.ReplicaID, end CopyEnd) []byte {
	b := a.Append(make([]byte, 0, AddressSize+leftSize), 0)
	for _, v := range [...]uint64{uint64(g), uint64(r), uint64(end.Last), uint64(end.Term), uint64(end.Commit)} {
		b = binary.LittleEndian.AppendUint64(b, v)
	}
	return b
}

func DecodeLeft(body []byte) (g storage.GroupID, r storage.ReplicaID, end CopyEnd, err error) {
	if len(body) != leftSize {
		return 0, 0, end, Malformed("removal check of %d bytes", len(body))
	}
	at := func(i int) uint64 { return binary.LittleEndian.Uint64(body[8*i:]) }
	g = storage.GroupID(at(0))
	r = storage.ReplicaID(at(1))
	end = CopyEnd{Last: storage.Index(at(2)), Term: storage.Term(at(3)), Commit: storage.Index(at(4))}
	if g == 0 || r == 0 || end.Commit < end.Last {
		return 0, 0, end, Malformed("removal check for replica %d of group %d with applied index %d and commit index %d",
			r, g, end.Last, end.Commit)
	}
	return g, r, end, nil
}

func DecodeLeftResponse(body []byte) (LeftStatus, error) {
	if len(body) != 1 || LeftStatus(body[0]) > LeftLonger {
		return 0, raftlog.Retry(Malformed("removal check response of %d bytes", len(body)))
	}
	return LeftStatus(body[0]), nil
}

// SumSize is the encoded size of a digest. MaxSums bounds the digests in a response.
const (
	SumSize = 48
	MaxSums = 4096
)

func EncodeSums(all []storage.SegmentSum) []byte {
	b := make([]byte, 0, SumSize*len(all))
	for i := range all {
		b = binary.LittleEndian.AppendUint64(b, uint64(all[i].First))
		b = binary.LittleEndian.AppendUint64(b, uint64(all[i].Last))
		b = append(b, all[i].Sum[:]...)
	}
	return b
}

func DecodeSums(b []byte) ([]storage.SegmentSum, error) {
	if len(b)%SumSize != 0 || len(b)/SumSize > MaxSums {
		return nil, Malformed("digest response of %d bytes", len(b))
	}
	all := make([]storage.SegmentSum, len(b)/SumSize)
	for i := range all {
		part := b[i*SumSize:][:SumSize]
		all[i].First = storage.Index(binary.LittleEndian.Uint64(part))
		all[i].Last = storage.Index(binary.LittleEndian.Uint64(part[8:]))
		copy(all[i].Sum[:], part[16:])
		if all[i].First == 0 || all[i].Last < all[i].First || (i > 0 && all[i].First <= all[i-1].Last) {
			return nil, Malformed("digest of entries %d to %d", all[i].First, all[i].Last)
		}
	}
	return all, nil
}
