package topic

import (
	"github.com/stelelog/stele/topic/record"
)

// Record is what producers write and readers get back, byte for byte.
//
// A nil Key or Value is null and stays distinct from an empty one.
type Record = record.Record

// Header is a name and a value that travel with a record. Names may repeat;
// order is kept.
type Header = record.Header

// TopicPartition names one partition of a topic.
type TopicPartition = record.TopicPartition

// Position is where a record is.
type Position = record.Position

const (
	// MaxRecordSize bounds Record.Size, in bytes.
	MaxRecordSize = record.MaxRecordSize
	// TargetBatchSize is the size of a batch's records, in bytes, that is not
	// passed by joining records. A record larger than this travels alone.
	TargetBatchSize = record.TargetBatchSize
	// NoOffset is the offset of a record that has none.
	NoOffset = record.NoOffset
)

// Fitting returns how many records from the front of records travel in one
// batch: at least one if there is any. It fails with a *TooLargeError if the
// first record passes MaxRecordSize.
func Fitting(records []Record) (int, error) { return record.Fitting(records) }

// Codec is how the records of a batch are compressed. The values are on disk.
type Codec = record.Codec

const (
	// CodecNone leaves them as they are.
	CodecNone = record.CodecNone
	// CodecS2 is an S2 block, a faster relative of Snappy.
	CodecS2 = record.CodecS2
	// CodecZstd is a zstd frame (RFC 8878): smaller than S2's, for more CPU.
	CodecZstd = record.CodecZstd
)

// ProducerID names a producer for all time; 0 is anonymous.
type ProducerID = record.ProducerID

// ProducerEpoch counts the starts of a named producer.
type ProducerEpoch = record.ProducerEpoch

// Sequence counts a producer's records in one partition and epoch, from 0.
type Sequence = record.Sequence

// ProducerBatch says which of a producer's records a batch holds: those from
// First on, Count of the batch many.
type ProducerBatch = record.ProducerBatch
