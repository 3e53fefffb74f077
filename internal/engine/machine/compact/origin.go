package compact

import "github.com/stelelog/stele/storage"

// An Origin describes the compaction pass that wrote a batch. It is zero for a batch that has not
// been compacted.
type Origin struct {
	Clean   storage.Offset // each key has at most one record below it
	Horizon storage.Offset // tombstones below it have been removed
}
