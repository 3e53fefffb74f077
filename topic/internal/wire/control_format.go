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
		return 0, Malformed("transfer of %d bytes", len(body))
	}
	to := storage.ReplicaID(binary.LittleEndian.Uint64(body))
	if to == 0 {
		return 0, Malformed("transfer to no replica")
	}
	return to, nil
}

func EncodeClock(now time.Time) []byte {
	return binary.LittleEndian.AppendUint64(ResponseHead(8), uint64(now.UnixMilli()))
}

func DecodeClock(body []byte) (time.Time, error) {
	if len(body) != 8 {
		return time.Time{}, raftlog.Retry(Malformed("clock in %d bytes", len(body)))
	}
	return time.UnixMilli(int64(binary.LittleEndian.Uint64(body))), nil
}

// CopyEnd is what the copy of a replica that was set aside has at least: all of it
// was committed.
type CopyEnd struct {
	Last   storage.Index // that it applied
	Term   storage.Term  // of last
	Commit storage.Index // that it knew of
}

// LeftWord is what a group says of a replica that is said to have left.
type LeftWord byte

const (
	LeftWhole  LeftWord = 0 // it is not listed, and the group has all that its copy has
	LeftListed LeftWord = 1
	LeftLonger LeftWord = 2 // it is not listed, and its copy has what the group has not
)

// A question of "topic.left" is, behind the address, group, replica, and of its copy
// the last applied entry, its term, and the commit, 8 bytes each; the answer a byte,
// the LeftWord.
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
		return 0, 0, end, Malformed("left of %d bytes", len(body))
	}
	at := func(i int) uint64 { return binary.LittleEndian.Uint64(body[8*i:]) }
	g, r = storage.GroupID(at(0)), storage.ReplicaID(at(1))
	end = CopyEnd{Last: storage.Index(at(2)), Term: storage.Term(at(3)), Commit: storage.Index(at(4))}
	if g == 0 || r == 0 || end.Commit < end.Last {
		return 0, 0, end, Malformed("replica %d of group %d, applied %d of %d", r, g, end.Last, end.Commit)
	}
	return g, r, end, nil
}

func DecodeLeftIs(body []byte) (LeftWord, error) {
	if len(body) != 1 || LeftWord(body[0]) > LeftLonger {
		return 0, raftlog.Retry(Malformed("left in %d bytes", len(body)))
	}
	return LeftWord(body[0]), nil
}

// SumSize is how many bytes a digest takes on the wire, MaxSums how many travel.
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
		return nil, Malformed("sums of %d bytes", len(b))
	}
	all := make([]storage.SegmentSum, len(b)/SumSize)
	for i := range all {
		part := b[i*SumSize:][:SumSize]
		all[i].First = storage.Index(binary.LittleEndian.Uint64(part))
		all[i].Last = storage.Index(binary.LittleEndian.Uint64(part[8:]))
		copy(all[i].Sum[:], part[16:])
		if all[i].First == 0 || all[i].Last < all[i].First || i > 0 && all[i].First <= all[i-1].Last {
			return nil, Malformed("sum of entries %d to %d", all[i].First, all[i].Last)
		}
	}
	return all, nil
}
