// Package tap is the read access that package topic gives to readers of many
// partitions. Unlike topic.Reader, it separates waiting for records from reading
// them, so an idle partition needs no buffer.
package tap

import (
	"context"
	"sync/atomic"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A Source gives access to a cluster's partitions. It is safe for concurrent use.
type Source interface {
	ext.Host
	// Topics looks up active topics linearizably.
	Topics(ctx context.Context, names ...string) ([]metastore.Topic, error)
	// Open returns a partition that t has. It does no I/O.
	Open(t *metastore.Topic, partition uint32) Log
	// Share adds delta to the node's number of fetchers, and returns the bytes of
	// the node's read-ahead budget that each may use.
	Share(delta int) int
	// BeginExtraRead reports whether the read-ahead budget has room for a further read from a node
	// that the fetcher is already reading from. If so, the caller must call EndExtraRead. Neither blocks.
	BeginExtraRead() bool
	EndExtraRead()
	// ExpiredUnread returns the node's count of the records that were older than a group or topic reader, and
	// expired while it read.
	ExpiredUnread() *atomic.Uint64
}

// A Log reads one partition. It is not safe for concurrent use. All methods but
// Read retry until ctx ends.
type Log interface {
	// Locate returns the position of start. Its guard covers the tombstones that are written later,
	// and is 0 if the position is the oldest record.
	Locate(ctx context.Context, start Start) (ext.Position, error)
	// Bounds returns the first offset and a linearizable end offset.
	Bounds(ctx context.Context) (start, end storage.Offset, err error)
	// Responder returns the node whose replica answered the last call of Locate or Bounds.
	Responder() storage.NodeID
	// Await returns a node whose replica ends after offset, once there is one.
	Await(ctx context.Context, offset storage.Offset) (storage.NodeID, error)
	// Read makes one attempt to read about maxBytes.
	Read(ctx context.Context, node storage.NodeID, from ext.Position, maxBytes int) (Read, error)
}

// A Start is the representation of topic.Start. The zero Start is the first record.
type Start struct {
	kind  StartKind
	value int64
}

// A StartKind says how to interpret the value of a Start.
type StartKind uint8

// The kinds of Start.
const (
	AtFirst  StartKind = iota
	AtOffset           // the value is an offset
	AtEnd
	AtTime // the value is an append time in Unix milliseconds
)

// NewStart returns a Start.
func NewStart(kind StartKind, value int64) Start { return Start{kind, value} }

// Parts returns the arguments of NewStart.
func (s Start) Parts() (StartKind, int64) { return s.kind, s.value }

// A Read is the result of Log.Read.
type Read struct {
	Batches []byte // verified, and owned by the caller
	Next    ext.Position
	End     storage.Offset // the high watermark of the replica
	// Clean is 0, or the offset below which compaction kept one record per key. The
	// replacement of a record missing from Batches lies below it.
	Clean storage.Offset
	// Horizon is 0, or the offset below which compaction has removed the tombstones.
	Horizon storage.Offset
}
