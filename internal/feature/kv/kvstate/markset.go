package kvstate

import (
	"encoding/binary"
	"slices"

	"github.com/stelelog/stele/internal/codec"
)

// SetOffsets is the number of consecutive offsets that one MarkSet covers.
const SetOffsets = 4096

// A MarkSet holds the offsets of handled jobs, each below SetOffsets. Jobs finish nearly in order, so it stores runs:
//
//	set  version(1) | runs, by rising offset
//	run  gap << 1 | 1 if it has more than one offset, and in that case: length - 2
//
// Numbers are uvarints. A gap is the number of offsets before the run, counted from the end of the previous one. Only the
// first gap can be 0.
type MarkSet []run

// A run is the offsets in [from, to).
type run struct{ from, to int }

// search returns the index of the first run that ends after an offset.
func (s MarkSet) search(offset int) int {
	i, _ := slices.BinarySearchFunc(s, offset+1, func(r run, end int) int { return r.to - end })
	return i
}

// Has reports whether an offset is marked.
func (s MarkSet) Has(offset int) bool {
	i := s.search(offset)
	return i < len(s) && s[i].from <= offset
}

// with returns the set with an offset that it lacks. It may change the receiver.
func (s MarkSet) with(offset int) MarkSet {
	i := s.search(offset)
	joinsPrevious := i > 0 && s[i-1].to == offset
	joinsNext := i < len(s) && s[i].from == offset+1

	switch {
	case joinsPrevious && joinsNext:
		s[i-1].to = s[i].to
		return slices.Delete(s, i, i+1)
	case joinsPrevious:
		s[i-1].to++
	case joinsNext:
		s[i].from--
	default:
		return slices.Insert(s, i, run{offset, offset + 1})
	}
	return s
}

func (s MarkSet) encode() []byte {
	b := append(make([]byte, 0, 8+2*len(s)), version)
	end := 0
	for _, r := range s {
		gap := uint64(r.from-end) << 1
		if length := r.to - r.from; length > 1 {
			b = codec.AppendUvarints(b, gap|1, uint64(length-2))
		} else {
			b = binary.AppendUvarint(b, gap)
		}
		end = r.to
	}
	return b
}

// DecodeMarkSet decodes the value of a set's key. The value of an absent key, which is empty, gives the empty set.
func DecodeMarkSet(value []byte) (s MarkSet, _ error) {
	if len(value) == 0 {
		return nil, nil
	}

	d := codec.NewDecoder(value, errMalformed)
	d.Version(version)
	for end := 0; d.Len() > 0 && !d.Failed(); {
		header := int(d.UvarintMax(2 * SetOffsets))
		r := run{from: end + header>>1}
		if r.to = r.from + 1; header&1 != 0 {
			r.to += 1 + int(d.UvarintMax(SetOffsets))
		}

		if r.to > SetOffsets || (len(s) > 0 && r.from == end) {
			d.Failf("a run from %d to %d", r.from, r.to)
		}
		s = append(s, r)
		end = r.to
	}
	return s, d.End()
}
