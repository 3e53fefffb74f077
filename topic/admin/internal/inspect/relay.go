package inspect

import (
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/topic"
)

// relayStream identifies the source of relayed batches, such as dead letters.
type relayStream struct {
	incarnation        string
	partition, channel uint64
}

// relayMarks holds the epoch and sequence of each stream's last record.
type relayMarks map[relayStream][]uint64

// admit reports whether b is not a repetition of relayed records. A relayed batch
// has format 2 and only clause 2.
func (m relayMarks) admit(b topic.Batch) bool {
	data := b.Bytes()
	if data[16] != 2 || data[80] != 2 {
		return true
	}
	d := codec.NewDecoder(data[82:], topic.ErrCorruptBatch)
	stream := relayStream{string(d.Take(16)), d.Uvarint(), d.Uvarint()}
	first, last := []uint64{d.Uvarint(), d.Uvarint()}, []uint64{d.Uvarint(), d.Uvarint()}
	if slices.Compare(first, m[stream]) <= 0 {
		return false
	}
	m[stream] = last
	return true
}
