// Package era tells apart the records that have had the same offset in a partition.
//
// A restore and a forced recovery both let new records take the offsets of lost ones. An era is the time between two such
// events, so an era and an offset together stand for one record. A partition's [Table] gives each offset the era in which
// its record was appended. Backups keep the table, so a record keeps its era through any number of restores, and no
// clock takes part.
//
// If a table does not reach back far enough, a record gets a later era in which it had the same offset. That pair also
// stands for this record alone. So a record can be taken for a new one, but never for another.
package era

import (
	"encoding/binary"
	"errors"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// maxEras bounds a table. The oldest eras are forgotten.
const maxEras = 256

// Open is the End of the current era.
const Open storage.Offset = math.MaxInt64

var errMalformed = raftlog.Refused(errors.New("era: malformed table"))

// An ID identifies an era of a topic.
type ID uint64

// IDOf returns the era of an incarnation in a recovery epoch. The first half of an incarnation is random.
func IDOf(topic storage.Incarnation, epoch uint32) ID {
	return ID(binary.LittleEndian.Uint64(topic[:]) + uint64(epoch))
}

// An Era has the offsets from the End of the previous era up to its own.
type Era struct {
	ID  ID
	End storage.Offset
}

// A Table lists the eras of a partition by strictly rising End. It is immutable. Its encoding is:
//
//	uvarint  number of eras, at most 256, and for each, oldest first
//	           8 bytes  ID, little-endian
//	           uvarint  end, above that of the previous era and above 0
type Table []Era

// With returns the table with a later era. It leaves out an era that has no offsets.
func (t Table) With(e Era) Table {
	if e.End <= t.end() {
		return t
	}
	kept := t[max(len(t)+1-maxEras, 0):]
	return append(kept[:len(kept):len(kept)], e)
}

func (t Table) end() storage.Offset {
	if len(t) == 0 {
		return 0
	}
	return t[len(t)-1].End
}

// Below returns the eras of the offsets below end.
func (t Table) Below(end storage.Offset) (below Table) {
	for _, e := range t {
		below = below.With(Era{e.ID, min(e.End, end)})
	}
	return below
}

// Of returns the era of an offset, or 0 if the table ends before it.
func (t Table) Of(offset storage.Offset) ID {
	for _, e := range t {
		if offset < e.End {
			return e.ID
		}
	}
	return 0
}

// Current returns the era of new records, or 0 if the table has no open era.
func (t Table) Current() ID { return t.Of(Open - 1) }

// Append appends the encoding of t.
func (t Table) Append(b []byte) []byte {
	b = codec.AppendUvarints(b, len(t))
	for _, e := range t {
		b = codec.AppendUvarints(binary.LittleEndian.AppendUint64(b, uint64(e.ID)), e.End)
	}
	return b
}

// Read reverses [Table.Append].
func Read(d *codec.Decoder) (t Table) {
	for range d.CountMax(maxEras, 9) {
		var id [8]byte
		d.Fill(id[:])
		e := Era{ID(binary.LittleEndian.Uint64(id[:])), storage.Offset(d.UvarintMax(uint64(Open)))}
		if e.End <= t.end() {
			d.Failf("an era ends at offset %d, which is not after the previous one", e.End)
		}
		t = append(t, e)
	}
	return t
}

// Decode decodes a whole table.
func Decode(b []byte) (Table, error) {
	d := codec.NewDecoder(b, errMalformed)
	t := Read(&d)
	return t, d.End()
}
