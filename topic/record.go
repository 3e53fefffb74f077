package topic

import (
	"github.com/stelelog/stele/topic/record"
)

// A Record is a Key, a Value, Headers and a Timestamp. Readers get them back unchanged. A nil
// Key or Value is null, and stays distinct from an empty one.
type Record = record.Record

// A Header is a Key and Value attached to a record. Keys may repeat, and order is kept.
type Header = record.Header

// A TopicPartition is a Topic name and a Partition number.
type TopicPartition = record.TopicPartition

// A Position is the Partition and Offset of a record.
type Position = record.Position

const (
	// MaxRecordSize (16 MiB) is the limit of Record.Size.
	MaxRecordSize = record.MaxRecordSize
	// TargetBatchSize (1 MiB) is the size up to which records share a batch. A larger record
	// gets a batch of its own.
	TargetBatchSize = record.TargetBatchSize
	// NoOffset (-1) is the offset of a record that has none.
	NoOffset = record.NoOffset
)

// Fitting returns how many leading records fit in one batch, which is at least one unless
// records is empty. It returns a *TooLargeError if the first exceeds MaxRecordSize.
func Fitting(records []Record) (int, error) { return record.Fitting(records) }

// A Codec is the compression of a batch's records. The values are stored on disk.
type Codec = record.Codec

const (
	// CodecNone disables compression.
	CodecNone = record.CodecNone
	// CodecS2 is an S2 block, a faster relative of Snappy.
	CodecS2 = record.CodecS2
	// CodecZstd is a zstd frame (RFC 8878). It is smaller than S2 and takes more CPU.
	CodecZstd = record.CodecZstd
	// CodecAuto is a setting for writers, and is never stored. It selects CodecS2 for a batch of at
	// least 16 KiB that shrinks by an eighth or more, and otherwise CodecNone.
	CodecAuto = record.CodecAuto
)

// A ProducerID identifies a producer and is never reused. 0 is anonymous.
type ProducerID = record.ProducerID

// A ProducerEpoch counts the starts of a named producer.
type ProducerEpoch = record.ProducerEpoch

// A Sequence numbers a producer's records in one partition and epoch, from 0.
type Sequence = record.Sequence

// ProducerBatch identifies a batch by its producer's ID and Epoch and by First, the sequence
// number of its first record.
type ProducerBatch = record.ProducerBatch
