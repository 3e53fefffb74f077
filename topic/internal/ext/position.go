package ext

import (
	"cmp"
	"encoding/binary"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
)

// A Position is a reader's place in a partition, in a form that can be stored.
type Position struct {
	Mark
	Guard Guard
}

// Oldest returns the position of a reader that has read nothing. It stands for the
// oldest record at the time of the first read.
func Oldest() Position { return Position{Mark: Mark{Offset: -1}} }

// IsOldest reports whether p is Oldest.
func (p Position) IsOldest() bool { return p.Offset < 0 }

// Before reports whether a reader reaches p before q.
func (p Position) Before(q Position) bool {
	return cmp.Or(cmp.Compare(p.Epoch, q.Epoch), cmp.Compare(p.Offset, q.Offset)) < 0
}

// AppendPosition appends the encoding of p:
//
//	uvarint  offset + 1
//	uvarint  epoch
//	varint   guard
func AppendPosition(b []byte, p Position) []byte {
	b = binary.AppendUvarint(b, uint64(p.Offset+1))
	return binary.AppendVarint(binary.AppendUvarint(b, uint64(p.Epoch)), int64(p.Guard))
}

// ReadPosition reverses AppendPosition.
func ReadPosition(d *codec.Decoder) (p Position) {
	p.Offset = storage.Offset(d.UvarintMax(1<<62)) - 1
	p.Epoch = d.Uvarint32()
	p.Guard = Guard(d.Varint())
	return p
}

// A Guard detects that a reader may have missed the deletion of a key it has read. It is 0
// before the first batch, and then one more than the lowest clean offset of the batches read.
//
// An unread tombstone for such a key lies at or after the reader's position. It also lies at or
// after that clean offset, or compaction would have removed the key before it was read.
type Guard uint64

// Admit notes that a reader at position is about to read a batch with the given clean offset and
// tombstone horizon; see compact.Origin. If a tombstone it needs
// may have been removed, Admit returns false and changes nothing.
func (g *Guard) Admit(position, clean, horizon storage.Offset) bool {
	if *g != 0 && horizon > max(position, storage.Offset(*g-1)) {
		return false
	}
	if next := Guard(clean) + 1; *g == 0 || next < *g {
		*g = next
	}
	return true
}
