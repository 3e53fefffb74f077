package mirrorstate

import (
	"context"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/era"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
)

// A restored partition remembers what it was restored from, so that a mirror of it need not copy those records again.
// This needs cluster version 11. See format.go for the notation.
//
//	origin   incarnation (16) | epoch | offset
//	command  version (1) | 9 (set the origin) | origin
//
// From cluster version 13, it also remembers the eras of those records if the original had more than one.
//
//	command  version (1) | 15 (inherit) | an era.Table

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

func encodeInherit(eras era.Table) []byte { return eras.Append(begin(opInherit)) }

// Inherit gives a partition the eras of the records that it has been restored with.
func (r Remote) Inherit(ctx context.Context, eras era.Table) error {
	_, err := r.Host.Call(ctx, r.request(encodeInherit(eras)))
	return err
}

// Inherited implements ext.Heir.
func (s *State) Inherited() era.Table {
	if len(s.eras) > 0 {
		return s.eras
	}
	return era.Table{}.With(era.Era{ID: era.IDOf(s.origin.Topic, s.origin.End.Epoch), End: s.origin.End.Offset})
}
