package copystate

import (
	"encoding/binary"
	"math"
	"slices"
	"sort"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
)

// A Range holds the offsets from From up to, but without, To.
type Range struct{ From, To storage.Offset }

// Ranges is a set of offsets. Its elements rise, are not empty and do not touch.
type Ranges []Range

// search returns the index of the first range that ends after o.
func (rs Ranges) search(o storage.Offset) int {
	return sort.Search(len(rs), func(i int) bool { return rs[i].To > o })
}

// Next returns the first offset from o on that is not in the set.
func (rs Ranges) Next(o storage.Offset) storage.Offset {
	if i := rs.search(o); i < len(rs) && rs[i].From <= o {
		return rs[i].To
	}
	return o
}

// Has reports whether o is in the set.
func (rs Ranges) Has(o storage.Offset) bool { return rs.Next(o) != o }

// Covers reports whether all of r is in the set.
func (rs Ranges) Covers(r Range) bool { return rs.Next(r.From) >= r.To }

// Overlaps reports whether any of r is in the set.
func (rs Ranges) Overlaps(r Range) bool {
	i := rs.search(r.From)
	return i < len(rs) && rs[i].From < r.To
}

// Gap returns the widest range around o that is outside the set. o must be outside it.
func (rs Ranges) Gap(o storage.Offset) Range {
	gap := Range{To: math.MaxInt64}
	i := rs.search(o)
	if i > 0 {
		gap.From = rs[i-1].To
	}
	if i < len(rs) {
		gap.To = rs[i].From
	}
	return gap
}

// Add returns the set with r. Like append, it may change rs.
func (rs Ranges) Add(r Range) Ranges {
	if r.From >= r.To {
		return rs
	}
	first := rs.search(r.From - 1)
	end := first
	for ; end < len(rs) && rs[end].From <= r.To; end++ {
		r = Range{min(r.From, rs[end].From), max(r.To, rs[end].To)}
	}
	return slices.Replace(rs, first, end, r)
}

// Intersect returns a new set of the offsets that are in both.
func (rs Ranges) Intersect(other Ranges) (both Ranges) {
	for _, r := range other {
		for i := rs.search(r.From); r.From < r.To && i < len(rs) && rs[i].From < r.To; i++ {
			both = append(both, Range{max(r.From, rs[i].From), min(r.To, rs[i].To)})
		}
	}
	return both
}

func (rs Ranges) append(b []byte) []byte {
	b = binary.AppendUvarint(b, uint64(len(rs)))
	var end storage.Offset
	for _, r := range rs {
		b = binary.AppendUvarint(binary.AppendUvarint(b, uint64(r.From-end)), uint64(r.To-r.From))
		end = r.To
	}
	return b
}

func readRanges(d *codec.Decoder, limit int) (rs Ranges) {
	var end storage.Offset
	for i := range d.CountMax(limit, 2) {
		from := end + storage.Offset(d.UvarintMax(uint64(math.MaxInt64-end)))
		to := from + storage.Offset(d.UvarintMax(uint64(math.MaxInt64-from)))
		if from == to || (i > 0 && from == end) {
			d.Failf("a range is empty or touches the one before")
		}
		rs = append(rs, Range{from, to})
		end = to
	}
	return rs
}
