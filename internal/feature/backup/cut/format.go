package cut

import (
	"errors"
	"math"
	"time"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/hold"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Formats. A size in parentheses is in bytes, other numbers are uvarints, and names and
// states begin with their length. A set has bit n set for feature n.
//
//	request   version(1) | op(1) | backup | name | from | pause in ms | set
//	snapshot  version(1) | term | start | end | set | any number of: feature(1) | state
const version = 1

var errMalformed = raftlog.Refused(errors.New("cut: malformed data"))

func readOffset(d *codec.Decoder) storage.Offset { return storage.Offset(d.UvarintMax(math.MaxInt64)) }

func (r Request) encode() []byte {
	b := codec.AppendBytes(codec.AppendUvarints([]byte{version, byte(r.Op)}, r.Backup), r.Name)
	return codec.AppendUvarints(b, uint64(r.From), uint64(r.Pause.Milliseconds()), uint64(r.Features))
}

func decodeRequest(b []byte) (Request, error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	r := Request{
		Op:       Op(d.Byte()),
		Backup:   d.Uvarint(),
		Name:     d.String(hold.MaxName),
		From:     readOffset(&d),
		Pause:    time.Duration(d.UvarintMax(uint64(MaxPause.Milliseconds()))) * time.Millisecond,
		Features: ext.Set(d.Uvarint()),
	}
	if r.Op < OpRead || r.Op > OpRelease {
		d.Failf("operation %d", r.Op)
	}
	return r, d.End()
}

func encodeSnapshot(s *ext.Snapshot) []byte {
	b := codec.AppendUvarints([]byte{version}, uint64(s.Term), uint64(s.Start), uint64(s.End), uint64(s.Features))
	for id, state := range s.States {
		if len(state) > 0 {
			b = codec.AppendBytes(append(b, byte(id)), state)
		}
	}
	return b
}

// decodeSnapshot returns states that borrow from b.
func decodeSnapshot(b []byte) (ext.Snapshot, error) {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	s := ext.Snapshot{Term: storage.Term(d.Uvarint()), Start: readOffset(&d), End: readOffset(&d), Features: ext.Set(d.Uvarint())}
	for d.Len() > 0 && !d.Failed() {
		id := d.UvarintMax(uint64(ext.MaxID))
		s.States[id] = d.Bytes(ext.MaxState)
	}
	return s, d.End()
}
