package messageid

import (
	"hash/maphash"
	"math/bits"

	"github.com/stelelog/stele/storage"
)

// An entry is a remembered ID. It takes 32 bytes.
type entry struct {
	id     Digest
	writer uint32
	offset storage.Offset
	stamp  int64 // append time, Unix ms
}

const blockEntries = 1024

// A table is a queue of entries with an index by ID. It holds millions of them, so it has
// no pointer per entry, never copies its entries, and returns memory as it shrinks.
type table struct {
	blocks [][]entry // all but the last are full
	skip   int       // dropped entries in the first block
	n      int
	first  uint32 // serial number of the oldest entry; wraps around

	// The index is a hash table with linear probing. It is not replicated, and is built at
	// the first lookup, which a state that is decoded only to be verified never makes.
	slots []slot // nil, or a power of two
	seed  maphash.Seed
}

// A slot is empty if its hash is 0.
type slot struct{ hash, serial uint32 }

func (t *table) len() int { return t.n }

// at returns the i'th entry of the queue, counting from the oldest.
func (t *table) at(i int) *entry {
	i += t.skip
	return &t.blocks[i/blockEntries][i%blockEntries]
}

func (t *table) hash(id Digest) uint32 { return uint32(maphash.Bytes(t.seed, id[:])) | 1<<31 }

// find returns the position in the queue of the entry with an ID, or -1.
func (t *table) find(id Digest) int {
	if t.n == 0 {
		return -1
	}

	if t.slots == nil {
		t.seed = maphash.MakeSeed()
		t.resize()
		for i := range t.n {
			t.insert(slot{t.hash(t.at(i).id), t.first + uint32(i)})
		}
	}

	hash := t.hash(id)
	mask := uint32(len(t.slots) - 1)
	for p := hash & mask; t.slots[p].hash != 0; p = (p + 1) & mask {
		if s := t.slots[p]; s.hash == hash && t.at(int(s.serial-t.first)).id == id {
			return int(s.serial - t.first)
		}
	}
	return -1
}

// push adds the newest entry.
func (t *table) push(e entry) {
	switch n := len(t.blocks); {
	case n == 0:
		t.blocks = append(t.blocks, nil) // the first block grows with its entries
	case len(t.blocks[n-1]) == blockEntries:
		t.blocks = append(t.blocks, make([]entry, 0, blockEntries))
	}
	last := &t.blocks[len(t.blocks)-1]
	*last = append(*last, e)
	t.n++

	if t.slots == nil {
		return
	}
	if t.n > len(t.slots)/4*3 {
		t.resize()
	}
	t.insert(slot{t.hash(e.id), t.first + uint32(t.n-1)})
}

// drop removes the n oldest entries.
func (t *table) drop(n int) {
	if n > t.n/2 {
		t.slots = nil // building the index again is cheaper
	}
	for i := 0; i < n && t.slots != nil; i++ {
		t.remove(slot{t.hash(t.at(i).id), t.first + uint32(i)})
	}

	t.n -= n
	t.first += uint32(n)
	t.skip += n
	for ; t.skip >= blockEntries; t.skip -= blockEntries {
		t.blocks[0] = nil
		t.blocks = t.blocks[1:]
	}

	if t.n == 0 {
		*t = table{}
	} else if t.n < len(t.slots)/8 {
		t.resize()
	}
}

// resize gives the index a size at which it is between a third and two thirds full.
func (t *table) resize() {
	old := t.slots
	t.slots = make([]slot, max(8, 1<<bits.Len(uint(t.n+t.n/2))))
	for _, s := range old {
		if s.hash != 0 {
			t.insert(s)
		}
	}
}

func (t *table) insert(s slot) {
	mask := uint32(len(t.slots) - 1)
	p := s.hash & mask
	for t.slots[p].hash != 0 {
		p = (p + 1) & mask
	}
	t.slots[p] = s
}

// remove empties the slot s, and moves later slots of its probe sequence into the gap.
func (t *table) remove(s slot) {
	mask := uint32(len(t.slots) - 1)
	gap := s.hash & mask
	for t.slots[gap] != s {
		gap = (gap + 1) & mask
	}
	for p := (gap + 1) & mask; t.slots[p].hash != 0; p = (p + 1) & mask {
		if (p-t.slots[p].hash)&mask >= (p-gap)&mask {
			t.slots[gap] = t.slots[p]
			gap = p
		}
	}
	t.slots[gap] = slot{}
}
