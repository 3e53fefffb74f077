// Package record defines the values and errors that package topic and its parts share:
// records, positions, codecs and producer identities.
//
// Applications need not import it, because packages stele and topic have an alias for each
// name. It is where the fields and methods of those types are documented.
package record

import (
	"fmt"
	"time"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/wire"
)

// Record is what producers write and readers get back, byte for byte.
//
// A nil Key or Value is null and stays distinct from an empty one.
type Record struct {
	Key     []byte
	Value   []byte
	Headers []Header
	// Timestamp has a precision of a millisecond and no meaning to the log.
	// The zero time stands for the time at which the batch was begun.
	Timestamp time.Time
}

// Header is a name and a value that travel with a record. Names may repeat;
// order is kept.
type Header struct {
	Key   string
	Value []byte
}

const (
	// MaxRecordSize bounds Record.Size, in bytes.
	MaxRecordSize = 16 << 20
	// TargetBatchSize is the size of a batch's records, in bytes, that is not
	// passed by joining records. A record larger than this travels alone.
	TargetBatchSize = 1 << 20

	headerOverhead = 12 // more than the varints of a header: 5 + 5
)

// Size is what counts against MaxRecordSize: the bytes of the key, the value
// and the headers, and 12 bytes for each header.
func (r *Record) Size() int {
	n := len(r.Key) + len(r.Value)
	for i := range r.Headers {
		n += len(r.Headers[i].Key) + len(r.Headers[i].Value) + headerOverhead
	}
	return n
}

// Fitting returns how many records from the front of records travel in one
// batch: at least one if there is any. It fails with a *TooLargeError if the
// first record passes MaxRecordSize.
func Fitting(records []Record) (int, error) {
	size := 0
	for i := range records {
		n := records[i].Size()
		if n > MaxRecordSize {
			if i == 0 {
				return 0, &TooLargeError{Size: n, Max: MaxRecordSize}
			}
			return i, nil
		}
		size += n + wire.RecordOverhead
		if size > TargetBatchSize && i > 0 {
			return i, nil
		}
	}
	return len(records), nil
}

// TopicPartition names one partition of a topic.
type TopicPartition struct {
	Topic     string
	Partition uint32
}

func (p TopicPartition) String() string { return fmt.Sprintf("%s/%d", p.Topic, p.Partition) }

// Position is where a record is.
type Position struct {
	Partition uint32
	Offset    storage.Offset
}

// NoOffset is the offset of a record that has none.
const NoOffset storage.Offset = -1
