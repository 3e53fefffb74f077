package mirrorstate

import (
	"encoding/binary"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/ext"
)

// A restored partition remembers what it was restored from, so that a mirror of it need not copy those records again.
// This needs cluster version 11. See format.go for the notation.
//
//	origin   incarnation (16) | epoch | offset | taken (a varint)
//	command  version (1) | 9 (set the origin) | origin

// An Origin says that a partition's records up to End are those of the same partition of another topic. The zero value
// stands for none.
type Origin struct {
	Topic storage.Incarnation
	End   ext.Mark // in that topic
	Taken int64    // the time of the backup, in Unix ms
}

func (o Origin) append(b []byte) []byte {
	return binary.AppendVarint(appendMark(append(b, o.Topic[:]...), o.End), o.Taken)
}

func readOrigin(d *codec.Decoder) (o Origin) {
	d.Fill(o.Topic[:])
	o.End = readMark(d)
	o.Taken = d.Varint()
	return o
}

func encodeOrigin(o Origin) []byte { return o.append(begin(opSetOrigin)) }
