package copystate

import (
	"encoding/binary"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
)

// An Item is a batch that waits to be copied to a partition. An Item without a batch records how
// far its stream has been delivered.
type Item struct {
	To    ext.Partition
	Mark  Mark
	Batch []byte
}

// Append encodes the item: incarnation (16 bytes), partition, mark, length, batch.
func (it Item) Append(b []byte) []byte {
	b = binary.AppendUvarint(append(b, it.To.Incarnation[:]...), uint64(it.To.Index))
	return codec.AppendBytes(it.Mark.Append(b), it.Batch)
}

// ReadItem decodes an Item, which borrows its batch.
func ReadItem(d *codec.Decoder) (it Item) {
	d.Fill(it.To.Incarnation[:])
	it.To.Index = d.Uvarint32()
	it.Mark = ReadMark(d)
	it.Batch = d.Bytes(math.MaxInt32)
	return it
}
