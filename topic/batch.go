package topic

import (
	"time"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/batch"
	"github.com/stelelog/stele/topic/record"
)

// Kind is what a batch carries. The values are on disk.
type Kind = record.Kind

const (
	// KindData carries records.
	KindData = record.KindData
	// KindSeal ends a partition: nothing is appended after it.
	KindSeal = record.KindSeal
	// KindLogStart removes the front of the log: see internal/retention.
	KindLogStart = record.KindLogStart
	// KindRetire closes a partition for a deletion with a grace, and KindRestore opens
	// it again: see closing.go.
	KindRetire  = record.KindRetire
	KindRestore = record.KindRestore
	// KindExpire stops the records below an offset from being served.
	KindExpire = record.KindExpire
	// KindRewind sets back an append time that is in the future.
	KindRewind = record.KindRewind
)

// MaxBatchSize bounds a batch, in bytes. A batch that was relayed or compacted
// may be up to 512 bytes larger.
const MaxBatchSize = batch.MaxSize

// ReadBatch reads the first batch of data, which may hold more after it, and
// returns what follows. Errors match ErrCorruptBatch.
func ReadBatch(data []byte) (b Batch, rest []byte, err error) {
	read, rest, err := batch.Read(data)
	return Batch(read), rest, err
}

// Batch is a view of a valid batch: its header makes sense and its checksum is
// right. It borrows the bytes that ReadBatch was given. The zero value is no
// batch.
type Batch batch.Batch

// Bytes are the batch as it lies on disk. They are borrowed.
func (b Batch) Bytes() []byte { return batch.Batch(b).Bytes() }

// BaseOffset is the offset of the first record, 0 before the batch is applied
// and wherever its bytes were not patched.
func (b Batch) BaseOffset() storage.Offset { return batch.Batch(b).BaseOffset() }

// Kind is what the batch carries.
func (b Batch) Kind() Kind { return batch.Batch(b).Kind() }

// Codec is how its records are compressed.
func (b Batch) Codec() Codec { return batch.Batch(b).Codec() }

// Count is the number of offsets that the batch occupies.
func (b Batch) Count() uint32 { return batch.Batch(b).Count() }

// Producer is who wrote it, and which of its records these are.
func (b Batch) Producer() ProducerBatch { return batch.Batch(b).Producer() }

// Stamp is the clock of the leader that proposed it, in ms since 1970 UTC.
func (b Batch) Stamp() int64 { return batch.Batch(b).Stamp() }

// MaxTimestamp is the latest timestamp of its records, in ms since 1970 UTC.
func (b Batch) MaxTimestamp() int64 { return batch.Batch(b).MaxTimestamp() }

// Incarnation is the life of the topic that it was made for.
func (b Batch) Incarnation() storage.Incarnation { return batch.Batch(b).Incarnation() }

// LogStart is where a KindLogStart has the log begin; of no other kind.
func (b Batch) LogStart() storage.LogStart { return batch.Batch(b).LogStart() }

// Deletion is the number in a KindRetire or KindRestore; of no other kind.
func (b Batch) Deletion() uint64 { return batch.Batch(b).Deletion() }

// BatchInfo is what a batch says besides its records.
type BatchInfo struct {
	Incarnation storage.Incarnation
	Producer    ProducerBatch // zero: anonymous
	Codec       Codec
}

// BatchBuilder encodes records into a batch, one by one, into buffers that it
// reuses: nothing is allocated for a record, and one slice for a batch. It is
// for one goroutine at a time. Start with Reset.
type BatchBuilder batch.Builder

// Reset begins a batch with the given append stamp.
func (b *BatchBuilder) Reset(now time.Time) { (*batch.Builder)(b).Reset(now) }

// Count is the number of records appended since Reset.
func (b *BatchBuilder) Count() int { return (*batch.Builder)(b).Count() }

// Size is the encoded size of the records appended since Reset, in bytes.
func (b *BatchBuilder) Size() int { return (*batch.Builder)(b).Size() }

// Append encodes a record and keeps nothing of it. The caller has checked the
// limits: see Fitting.
func (b *BatchBuilder) Append(r *Record) { (*batch.Builder)(b).Append(r) }

// Build returns the batch in a slice of its own, of exactly its size. The
// builder may be used again after a Reset. Without records there is no batch:
// nil.
func (b *BatchBuilder) Build(info BatchInfo) []byte {
	return (*batch.Builder)(b).Build(batch.Info(info))
}

// BatchRecords walks through the records of a batch. What it returns is
// borrowed: valid until the next Next or Reset (headers), and as long as the
// batch's bytes (codec none) or until the next Reset (others). It reuses its
// buffers; the zero value is ready for Reset.
//
//	for it.Reset(b); it.Next(); {
//		it.Offset(), it.Record()
//	}
//	err := it.Err()
type BatchRecords batch.Records

// Reset begins with the first record of b. A failure shows in Next and Err.
func (it *BatchRecords) Reset(b Batch) { (*batch.Records)(it).Reset(batch.Batch(b)) }

// Next goes to the next record. It reports false at the end and on an error.
func (it *BatchRecords) Next() bool { return (*batch.Records)(it).Next() }

// Offset is the offset of the current record.
func (it *BatchRecords) Offset() storage.Offset { return (*batch.Records)(it).Offset() }

// Record is the current record, borrowed but for the keys of its headers.
func (it *BatchRecords) Record() *Record { return (*batch.Records)(it).Record() }

// Err is what ended the walk early, nil at the end. It matches ErrCorruptBatch.
func (it *BatchRecords) Err() error { return (*batch.Records)(it).Err() }

// Builders lends batch builders, and what checks batches of other nodes, to the
// partitions of a node, so that idle partitions hold no buffers. It is safe for
// concurrent use.
type Builders batch.Builders
