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

// Oldest returns the position of a reader that has not begun. It stands for the oldest
// record at the time when it does, and the reader then replaces it with an offset.
func Oldest() Position { return Position{Mark: Mark{Offset: -1}} }

// OldestUpTo is like Oldest, but the reader must not begin after limit. With the partition's end as the
// limit, no record that is written later can be removed unnoticed. The limit is stored as a guard above
// NoKeys, which admits any batch.
func OldestUpTo(limit storage.Offset) Position {
	return Position{Mark: Mark{Offset: -1}, Guard: NoKeys + GuardFrom(limit)}
}

// ChosenOldest is Oldest for a group that was told to begin there, in a partition whose limit is not known.
// A group's Oldest also stands for "no offset". Only OffsetFetch of package kafka tells the two apart.
func ChosenOldest() Position { return Position{Mark: Mark{Offset: -1}, Guard: NoKeys} }

// IsChosenOldest reports whether p is ChosenOldest or OldestUpTo.
func (p Position) IsChosenOldest() bool { return p.IsOldest() && p.Guard >= NoKeys }

// IsOldest reports whether p is Oldest, ChosenOldest or OldestUpTo.
func (p Position) IsOldest() bool { return p.Offset < 0 }

// Limit returns the argument of OldestUpTo, if that made p.
func (p Position) Limit() (limit storage.Offset, ok bool) {
	if !p.IsOldest() || p.Guard <= NoKeys {
		return 0, false
	}
	return storage.Offset(p.Guard-NoKeys) - 1, true
}

// MayHaveKeys reports whether a reader at p may have keys whose deletion it must see.
func (p Position) MayHaveKeys() bool { return !p.IsOldest() && p.Guard != 0 && p.Guard < NoKeys }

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

// A Guard detects that a reader may have missed the deletion of a key it has. It is one more than
// the lowest offset of a tombstone that the reader may need. 0 checks nothing.
//
// An unread tombstone for a key that was read lies at or after the reader's position. It also lies
// at or after the lowest clean offset of the batches read, or compaction would have removed the key
// before it was read. A reader that begins after the oldest record may have its keys from
// elsewhere, so it needs a guard from the outset.
type Guard uint64

// NoKeys is the guard of a reader that begins at the oldest record. Like 0, it admits any batch. Unlike 0,
// it shows that the position is not that of a Kafka client, which has no guard.
const NoKeys Guard = 1 << 62

// GuardFrom returns the guard of a reader that needs the unread tombstones from offset on.
func GuardFrom(offset storage.Offset) Guard { return Guard(offset) + 1 }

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
