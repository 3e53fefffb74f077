package mirrorstate

import (
	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

// A restored partition remembers what it was restored from, so that a mirror of it need not copy those records again.
// This needs cluster version 11. See format.go for the notation.
//
//	origin   incarnation (16) | epoch | offset
//	command  version (1) | 9 (set the origin) | origin

// An Origin says that a partition's records up to End are those of the same partition of another topic. The zero value
// stands for none.
type Origin struct {
	Topic storage.Incarnation
	End   ext.Mark // in that topic
}

func (o Origin) append(b []byte) []byte { return appendMark(append(b, o.Topic[:]...), o.End) }

func readOrigin(d *codec.Decoder) (o Origin) {
	d.Fill(o.Topic[:])
	o.End = readMark(d)
	return o
}

func encodeOrigin(o Origin) []byte { return o.append(begin(opSetOrigin)) }
