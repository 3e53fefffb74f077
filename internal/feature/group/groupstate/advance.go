package groupstate

import (
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
)

// A Range is the records of one partition that a transaction consumed.
type Range struct {
	Partition ext.Partition
	Member    MemberID
	Grant     Revision
	From, To  ext.Position // of the first record, and after the last
}

// Advance commits the end positions of all ranges or of none. It reports false if a member has lost
// ownership of its partition since reading it, or if a record is already committed. s may be nil.
func (s *State) Advance(group string, ranges []Range) bool {
	slots := make([]*Slot, len(ranges))
	for i, r := range ranges {
		if s == nil {
			return false
		}

		t := s.groups[group].Topic(r.Partition.Incarnation)
		if t == nil || r.Partition.Index >= uint32(len(t.Slots)) {
			return false
		}
		slot := &t.Slots[r.Partition.Index]
		lost := slot.Owner != r.Member || slot.Grant != r.Grant
		if lost || r.From.Before(slot.Position) || !r.From.Before(r.To) {
			return false
		}
		slots[i] = slot
	}

	for i, slot := range slots {
		slot.move(ranges[i].To, "")
	}
	return true
}

// AppendRanges encodes [incarnation(16) | index | member | grant | from | to].
func AppendRanges(b []byte, ranges []Range) []byte {
	return appendList(b, ranges, func(b []byte, r Range) []byte {
		b = appendUint(appendIncarnation(b, r.Partition.Incarnation), r.Partition.Index)
		b = appendUint(appendUint(b, r.Member), r.Grant)
		return ext.AppendPosition(ext.AppendPosition(b, r.From), r.To)
	})
}

// ReadRanges reverses AppendRanges.
func ReadRanges(d *codec.Decoder) []Range {
	return readList(d, func(d *codec.Decoder) Range {
		p := ext.Partition{Incarnation: readIncarnation(d), Index: readIndex(d)}
		return Range{p, readID(d), Revision(d.Uvarint()), ext.ReadPosition(d), ext.ReadPosition(d)}
	})
}
