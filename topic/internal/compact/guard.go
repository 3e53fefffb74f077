package compact

import "github.com/stelelog/stele/storage"

// An Origin describes the compaction pass that wrote a batch. It is zero for a batch that has not
// been compacted.
type Origin struct {
	Clean   storage.Offset // each key has at most one record below it
	Horizon storage.Offset // tombstones below it have been removed
}

// A Guard detects that a reader may have missed the deletion of a key it has read. It is 0
// before the first batch, and then one more than the lowest Origin.Clean of the batches read.
//
// An unread tombstone for such a key lies at or after the reader's position. It also lies at or
// after that Origin.Clean, or compaction would have removed the key before it was read.
type Guard uint64

// Admit notes that a reader at position is about to read a batch. If a tombstone
// it needs may have been removed, Admit returns false and changes nothing.
func (g *Guard) Admit(position storage.Offset, o Origin) bool {
	if *g != 0 && o.Horizon > max(position, storage.Offset(*g-1)) {
		return false
	}
	if next := Guard(o.Clean) + 1; *g == 0 || next < *g {
		*g = next
	}
	return true
}
