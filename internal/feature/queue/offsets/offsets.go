// Package offsets has a compact set of a partition's offsets.
package offsets

import (
	"cmp"
	"iter"
	"math"
	"math/bits"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
)

const (
	blockSize = 256 // offsets
	blockHead = 5   // bytes that a block's position and count are taken to need
	blockCost = blockHead + blockSize/8
)

// A Set is a sparse bitmap of offsets, which must not be negative. The zero value is empty. In its encoding, fields
// are uvarints unless noted, and the list starts with its length:
//
//	set    [block]
//	block  index minus the previous one, count, offsets
//
// Block i has the offsets from 256×i on. They take no bytes if all 256 are present, one byte each if there are
// under 32, and otherwise 32 bytes of bits, the lowest first.
type Set struct {
	blocks []block // by rising index; the first is not empty
	empty  int     // blocks that are yet to be dropped
	len    int
	cost   int
}

type block struct {
	index storage.Offset
	bits  [blockSize / 64]uint64
}

func (b *block) count() (n int) {
	for _, word := range b.bits {
		n += bits.OnesCount64(word)
	}
	return n
}

// span returns the block that has from, with the offsets from there up to to.
func span(from, to storage.Offset) block {
	b := block{index: from / blockSize}
	for to = min(to, (b.index+1)*blockSize); from < to; {
		n := min(to-from, 64-from%64)
		b.bits[from%blockSize/64] = ^uint64(0) >> (64 - n) << (from % 64)
		from += n
	}
	return b
}

// Len returns the number of offsets.
func (s *Set) Len() int { return s.len }

// Cost returns about the most bytes that the encoding needs. A removal never raises it.
func (s *Set) Cost() int { return s.cost }

// Span returns how many consecutive offsets, or any of them, can be added for a Cost.
func Span(cost int) storage.Offset { return storage.Offset(max(cost/blockCost-2, 0)) * blockSize }

// Clone returns a copy of s.
func (s *Set) Clone() Set { return Set{slices.Clone(s.blocks), s.empty, s.len, s.cost} }

func (s *Set) search(index storage.Offset) (int, bool) {
	// Offsets are mostly added at the end.
	if last := len(s.blocks) - 1; last >= 0 && s.blocks[last].index == index {
		return last, true
	}
	return slices.BinarySearchFunc(s.blocks, index, func(b block, index storage.Offset) int { return cmp.Compare(b.index, index) })
}

// Has reports whether s has o, which may be negative.
func (s *Set) Has(o storage.Offset) bool {
	if s.len == 0 || o < 0 {
		return false
	}
	i, found := s.search(o / blockSize)
	return found && s.blocks[i].bits[o%blockSize/64]>>(o%64)&1 != 0
}

// account adds a block to the totals, or with a sign of -1 takes it out.
func (s *Set) account(b *block, sign int) {
	n := b.count()
	if n == 0 {
		s.empty += sign
		return
	}
	s.len += sign * n
	s.cost += sign * (blockHead + min(n, blockSize/8))
}

func (s *Set) addBlock(more block) {
	i, found := s.search(more.index)
	if !found {
		s.blocks = slices.Insert(s.blocks, i, block{index: more.index})
		s.empty++
	}

	b := &s.blocks[i]
	s.account(b, -1)
	for j := range b.bits {
		b.bits[j] |= more.bits[j]
	}
	s.account(b, 1)
}

// removeBlock returns the offsets that it has removed.
func (s *Set) removeBlock(gone block) block {
	i, found := s.search(gone.index)
	if !found {
		return block{}
	}

	b := &s.blocks[i]
	s.account(b, -1)
	for j := range b.bits {
		gone.bits[j] &= b.bits[j]
		b.bits[j] &^= gone.bits[j]
	}
	s.account(b, 1)

	// Dropping a block from the middle moves all later ones, so those wait until there are many.
	for len(s.blocks) > 0 && s.blocks[0].count() == 0 {
		s.blocks = s.blocks[1:]
		s.empty--
	}
	if s.empty > len(s.blocks)/2 {
		s.blocks = slices.DeleteFunc(s.blocks, func(b block) bool { return b.count() == 0 })
		s.empty = 0
	}
	if s.len == 0 {
		*s = Set{}
	}
	return gone
}

// Add adds the offsets in [from, to).
func (s *Set) Add(from, to storage.Offset) {
	for ; from < to; from = (from/blockSize + 1) * blockSize {
		s.addBlock(span(from, to))
	}
}

// Delete removes o, and reports whether s had it.
func (s *Set) Delete(o storage.Offset) bool {
	had := s.Has(o)
	if had {
		s.removeBlock(span(o, o+1))
	}
	return had
}

// DeleteBelow removes the offsets below a limit, and returns them.
func (s *Set) DeleteBelow(limit storage.Offset) (removed Set) {
	for first := s.First(0, limit); first < limit; first = s.First(0, limit) {
		removed.addBlock(s.removeBlock(span(first, limit)))
	}
	return removed
}

// AddAll adds the offsets of another set.
func (s *Set) AddAll(other *Set) {
	for _, b := range other.blocks {
		if b.count() > 0 {
			s.addBlock(b)
		}
	}
}

// DeleteAll removes the offsets of another set, and returns those that s had.
func (s *Set) DeleteAll(other *Set) (removed Set) {
	for _, b := range other.blocks {
		if gone := s.removeBlock(b); gone.count() > 0 {
			removed.addBlock(gone)
		}
	}
	return removed
}

// From iterates over the offsets from one on, in rising order. s must not change meanwhile.
func (s *Set) From(from storage.Offset) iter.Seq[storage.Offset] {
	return func(yield func(storage.Offset) bool) {
		for i, _ := s.search(from / blockSize); i < len(s.blocks); i++ {
			b := &s.blocks[i]
			for j, word := range b.bits {
				for ; word != 0; word &= word - 1 {
					o := b.index*blockSize + storage.Offset(64*j+bits.TrailingZeros64(word))
					if o >= from && !yield(o) {
						return
					}
				}
			}
		}
	}
}

// First returns the lowest offset in [from, limit), or else limit.
func (s *Set) First(from, limit storage.Offset) storage.Offset {
	if s.len > 0 {
		for o := range s.From(from) {
			return min(o, limit)
		}
	}
	return limit
}

// End returns the offset after the highest, or 0 if s is empty.
func (s *Set) End() storage.Offset {
	for _, b := range slices.Backward(s.blocks) {
		for j, word := range slices.Backward(b.bits[:]) {
			if word != 0 {
				return b.index*blockSize + storage.Offset(64*j+bits.Len64(word))
			}
		}
	}
	return 0
}

// Append encodes s. Equal sets have equal encodings.
func (s *Set) Append(buf []byte) []byte {
	buf = codec.AppendUvarints(buf, len(s.blocks)-s.empty)

	var last storage.Offset
	for _, b := range s.blocks {
		n := b.count()
		if n == 0 {
			continue
		}
		buf = codec.AppendUvarints(buf, uint64(b.index-last), uint64(n))
		last = b.index

		for j, word := range b.bits {
			for ; n < blockSize/8 && word != 0; word &= word - 1 {
				buf = append(buf, byte(64*j+bits.TrailingZeros64(word)))
			}
			for k := 0; n >= blockSize/8 && n < blockSize && k < 64; k += 8 {
				buf = append(buf, byte(word>>k))
			}
		}
	}
	return buf
}

// Read decodes a Set.
func Read(d *codec.Decoder) (s Set) {
	const maxIndex = math.MaxInt64/blockSize - 1 // the end of a block does not overflow

	var index storage.Offset
	for i := range d.Count(3) {
		step := storage.Offset(d.UvarintMax(uint64(maxIndex - index)))
		index += step

		b := block{index: index}
		n := int(d.UvarintMax(blockSize))
		switch {
		case n == blockSize:
			b = span(index*blockSize, (index+1)*blockSize)
		case n < blockSize/8:
			for _, at := range d.Take(uint64(n)) {
				b.bits[at/64] |= 1 << (at % 64)
			}
		default:
			for k, v := range d.Take(blockSize / 8) {
				b.bits[k/8] |= uint64(v) << (k % 8 * 8)
			}
		}

		if n == 0 || b.count() != n || (i > 0 && step == 0) {
			d.Failf("block %d of a set of offsets", index)
			return Set{}
		}
		s.blocks = append(s.blocks, b)
		s.account(&b, 1)
	}
	return s
}
