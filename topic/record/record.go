// Package record defines the values and errors that package topic and its parts share:
// records, positions, codecs and producer identities.
//
// Applications need not import it, because packages stele and topic have aliases for the names that
// their calls use. It is where the fields and methods of those types are documented.
package record

import (
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/storage"
)

// A Record is a Key, a Value, Headers and a Timestamp. Readers get them back unchanged. A nil
// Key or Value is null, and stays distinct from an empty one.
//
// Every call that writes a record leaves out the headers "stele-redrive", "stele-first-offset" and
// "stele-mirror-via". They make consumers, handlers and mirrors pass over a record, so only queues and mirrors add them.
type Record struct {
	Key     []byte
	Value   []byte
	Headers []Header
	// Timestamp is stored with millisecond precision and does not affect retention. The zero
	// time is replaced by the time at which the record's batch is built.
	Timestamp time.Time
}

// A Header is a Key and Value attached to a record. Keys may repeat, and order is kept.
type Header struct {
	Key   string
	Value []byte
}

const (
	// MaxRecordSize (16 MiB) is the limit of Record.Size.
	MaxRecordSize = 16 << 20
	// TargetBatchSize (1 MiB) is the size up to which records share a batch. A larger record
	// gets a batch of its own.
	TargetBatchSize = 1 << 20

	headerOverhead = 12 // more than the varints of a header: 5 + 5
)

// Size returns the bytes that count against MaxRecordSize: those of the key, the value and the
// headers, plus 12 per header.
func (r *Record) Size() int {
	n := len(r.Key) + len(r.Value)
	for i := range r.Headers {
		n += len(r.Headers[i].Key) + len(r.Headers[i].Value) + headerOverhead
	}
	return n
}

// Fitting returns how many leading records fit in one batch, which is at least one unless
// records is empty. It returns a *TooLargeError if the first exceeds MaxRecordSize.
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

// A TopicPartition is a Topic name and a Partition number.
type TopicPartition struct {
	Topic     string
	Partition uint32
}

func (p TopicPartition) String() string { return fmt.Sprintf("%s/%d", p.Topic, p.Partition) }

// A Position is the Partition and Offset of a record.
type Position struct {
	Partition uint32
	Offset    storage.Offset
}

// NoOffset (-1) is the offset of a record that has none.
const NoOffset storage.Offset = -1
