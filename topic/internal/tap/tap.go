// Package tap is the read access that package topic gives to readers of many
// partitions. Unlike topic.Reader, it separates waiting for records from reading
// them, so an idle partition needs no buffer.
package tap

import (
	"cmp"
	"context"
	"encoding/binary"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/compact"
	"github.com/stelelog/stele/topic/internal/ext"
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
}

// A Log reads one partition. It is not safe for concurrent use. All methods but
// Read retry until ctx ends.
type Log interface {
	// Locate returns the position of start.
	Locate(ctx context.Context, start Start) (Position, error)
	// Bounds returns the first offset and a linearizable end offset.
	Bounds(ctx context.Context) (start, end storage.Offset, err error)
	// Await returns a node whose replica ends after offset, once there is one.
	Await(ctx context.Context, offset storage.Offset) (storage.NodeID, error)
	// Read makes one attempt to read about maxBytes.
	Read(ctx context.Context, node storage.NodeID, from Position, maxBytes int) (Read, error)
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
	Next    Position
	// Clean is 0, or the offset below which compaction kept one record per key. The
	// replacement of a record missing from Batches lies below it.
	Clean storage.Offset
}

// A Position is a reader's place in a partition, in a form that can be stored.
type Position struct {
	ext.Mark
	Guard compact.Guard
}

// Oldest returns the position of a reader that has read nothing. It stands for the
// oldest record at the time of the first read.
func Oldest() Position { return Position{Mark: ext.Mark{Offset: -1}} }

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
	p.Epoch, p.Guard = d.Uvarint32(), compact.Guard(d.Varint())
	return p
}
