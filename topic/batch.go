package topic

import (
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// ReadBatch validates the first batch in data, and returns it and the remaining bytes. Errors
// match ErrCorruptBatch.
func ReadBatch(data []byte) (b Batch, rest []byte, err error) {
	read, rest, err := batch.Read(data)
	return Batch(read), rest, err
}

// A Batch is a view of an encoded batch with a valid header and checksum. It borrows the bytes
// given to ReadBatch. The zero Batch is not usable.
type Batch batch.Batch

// Bytes returns the encoded batch, without copying it.
func (b Batch) Bytes() []byte { return batch.Batch(b).Bytes() }

// BaseOffset returns the offset of the first record. It is 0 in a batch that was not fetched
// from a partition.
func (b Batch) BaseOffset() storage.Offset { return batch.Batch(b).BaseOffset() }

// Kind returns the type of the batch.
func (b Batch) Kind() record.Kind { return batch.Batch(b).Kind() }

// Codec returns the compression of the records.
func (b Batch) Codec() Codec { return batch.Batch(b).Codec() }

// Count returns the number of offsets that the batch occupies.
func (b Batch) Count() uint32 { return batch.Batch(b).Count() }

// Producer returns the batch's producer, epoch and first sequence number.
func (b Batch) Producer() ProducerBatch { return batch.Batch(b).Producer() }

// Stamp returns the append time set by the leader, in Unix milliseconds.
func (b Batch) Stamp() int64 { return batch.Batch(b).Stamp() }

// MaxTimestamp returns the latest timestamp of the records, in Unix milliseconds.
func (b Batch) MaxTimestamp() int64 { return batch.Batch(b).MaxTimestamp() }

// Incarnation returns the ID of the topic incarnation that the batch belongs to.
func (b Batch) Incarnation() storage.Incarnation { return batch.Batch(b).Incarnation() }

// LogStart returns the new start of the log. The batch must be of record.KindLogStart.
func (b Batch) LogStart() storage.LogStart { return batch.Batch(b).LogStart() }

// Deletion returns the number of the soft deletion. The batch must be of record.KindRetire or
// record.KindRestore.
func (b Batch) Deletion() uint64 { return batch.Batch(b).Deletion() }

// BatchRecords iterates over the records of a batch. A record's headers are valid until the
// next call of Next or Reset. Its key and value alias the batch if that is uncompressed, and
// are otherwise valid until the next Reset. The zero value is ready for Reset.
//
//	for it.Reset(b); it.Next(); {
//		it.Offset(), it.Record()
//	}
//	err := it.Err()
type BatchRecords batch.Records

// Reset starts iterating over b. A decoding error is reported by Next and Err.
func (it *BatchRecords) Reset(b Batch) { (*batch.Records)(it).Reset(batch.Batch(b)) }

// Next advances to the next record. It returns false at the end or on an error.
func (it *BatchRecords) Next() bool { return (*batch.Records)(it).Next() }

// Offset returns the offset of the current record.
func (it *BatchRecords) Offset() storage.Offset { return (*batch.Records)(it).Offset() }

// Record returns the current record. All of it but the header keys is borrowed.
func (it *BatchRecords) Record() *Record { return (*batch.Records)(it).Record() }

// Err returns the error that stopped the iteration, if any. It matches ErrCorruptBatch.
func (it *BatchRecords) Err() error { return (*batch.Records)(it).Err() }

// Builders is a pool of encoding and decoding buffers for the partitions of a node, so that
// idle partitions hold none. The zero value is ready. It is safe for concurrent use.
type Builders batch.Builders
