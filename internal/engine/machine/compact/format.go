package compact

import (
	"encoding/binary"
	"errors"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// Numbers are uvarints, and stamps varints. A command is:
//
//	version (1 byte, 1) | op (1 byte) | revision, then by op
//	1 begin    horizon
//	2 keep     from | to | clean | tombstones | batches
//	3 finish   cut | term
//	4 drop       nothing; needs cluster version 5
//
// The state is:
//
//	version (1 byte, 1) | revision | current | pending | finished stamp | n | n cohorts
//	generation   begin | cut | origin | clean bytes | tombstones | n | n extents
//	origin       clean | horizon
//	extent       end | entry
//	cohort       end | stamp
const version = 1

var errFormat = raftlog.Refused(errors.New("topic: malformed compaction data"))

// An Op is the type of a compaction command. The values are on disk.
type Op uint8

// The commands of a compaction pass.
const (
	OpBegin  Op = 1
	OpKeep   Op = 2
	OpFinish Op = 3
	OpDrop   Op = 4
)

// A Command is a replicated step of a compaction pass.
type Command struct {
	Op       Op
	Revision storage.Index // expected State.Revision; for Keep and Finish, the index of Begin

	Horizon storage.Offset // Begin: the pass removes the tombstones below it

	From, To   storage.Offset // Keep: the offsets covered. Finish: To is where the pass ends.
	Clean      storage.Offset // Keep: each key has at most one record below it
	Tombstones storage.Offset // Keep: see Generation.Tombstones
	Batches    []byte         // Keep: the records kept, the last of which is at To-1

	Term storage.Term // Finish: the term of the entry before Begin
}

func appendOffsets(buf []byte, offsets ...storage.Offset) []byte {
	for _, o := range offsets {
		buf = binary.AppendUvarint(buf, uint64(o))
	}
	return buf
}

func readOffsets(d *codec.Decoder, offsets ...*storage.Offset) {
	for _, o := range offsets {
		*o = storage.Offset(d.UvarintMax(math.MaxInt64))
	}
}

// Encode returns the encoding of c.
func (c Command) Encode() []byte {
	buf := binary.AppendUvarint([]byte{version, byte(c.Op)}, uint64(c.Revision))
	switch c.Op {
	case OpBegin:
		return appendOffsets(buf, c.Horizon)
	case OpKeep:
		return append(appendOffsets(buf, c.From, c.To, c.Clean, c.Tombstones), c.Batches...)
	case OpDrop:
		return buf
	}
	return binary.AppendUvarint(appendOffsets(buf, c.To), uint64(c.Term))
}

// DecodeCommand decodes a command. Batches aliases data.
func DecodeCommand(data []byte) (Command, error) {
	d := codec.NewDecoder(data, errFormat)
	d.Version(version)
	c := Command{Op: Op(d.Byte()), Revision: storage.Index(d.Uvarint())}

	switch c.Op {
	case OpBegin:
		readOffsets(&d, &c.Horizon)
	case OpKeep:
		readOffsets(&d, &c.From, &c.To, &c.Clean, &c.Tombstones)
		c.Batches = d.Rest()
	case OpFinish:
		readOffsets(&d, &c.To)
		c.Term = storage.Term(d.Uvarint())
	case OpDrop:
	default:
		d.Failf("op %d", c.Op)
	}

	if err := d.End(); err != nil {
		return Command{}, err
	}
	return c, nil
}

// Encode returns the encoding of o, which has 2 to 18 bytes.
func (o Origin) Encode() []byte { return appendOffsets(nil, o.Clean, o.Horizon) }

// DecodeOrigin decodes an Origin. No bytes stand for the zero value.
func DecodeOrigin(data []byte) (o Origin, err error) {
	if len(data) == 0 {
		return o, nil
	}
	d := codec.NewDecoder(data, errFormat)
	readOffsets(&d, &o.Clean, &o.Horizon)
	return o, d.End()
}

// Append appends the encoding of s to buf.
func (s *State) Append(buf []byte) []byte {
	buf = binary.AppendUvarint(append(buf, version), uint64(s.Revision))
	buf = s.Pending.append(s.Current.append(buf))
	buf = binary.AppendUvarint(binary.AppendVarint(buf, s.Finished), uint64(len(s.Cohorts)))
	for _, c := range s.Cohorts {
		buf = binary.AppendVarint(appendOffsets(buf, c.End), c.Stamp)
	}
	return buf
}

func (g *Generation) append(buf []byte) []byte {
	buf = appendOffsets(binary.AppendUvarint(buf, uint64(g.Begin)), g.Cut, g.Clean, g.Horizon)
	buf = appendOffsets(binary.AppendUvarint(buf, uint64(g.CleanBytes)), g.Tombstones)
	buf = binary.AppendUvarint(buf, uint64(len(g.Extents)))
	for _, x := range g.Extents {
		buf = binary.AppendUvarint(appendOffsets(buf, x.End), uint64(x.Entry))
	}
	return buf
}

// Decode is the [ext.Decoder] of State.
func Decode(data []byte) (ext.Machine, error) {
	if len(data) == 0 {
		return new(State), nil
	}

	d := codec.NewDecoder(data, errFormat)
	d.Version(version)
	s := &State{
		Revision: storage.Index(d.Uvarint()),
		Current:  readGeneration(&d),
		Pending:  readGeneration(&d),
		Finished: d.Varint(),
	}
	for range d.UvarintMax(maxCohorts) {
		var c Cohort
		readOffsets(&d, &c.End)
		c.Stamp = d.Varint()
		s.Cohorts = append(s.Cohorts, c)
	}

	if s.Current.Covered() != s.Current.Cut {
		d.Failf("the index ends at offset %d of %d", s.Current.Covered(), s.Current.Cut)
	}
	return s, d.End()
}

func readGeneration(d *codec.Decoder) (g Generation) {
	g.Begin = storage.Index(d.Uvarint())
	readOffsets(d, &g.Cut, &g.Clean, &g.Horizon)
	g.CleanBytes = int64(d.UvarintMax(math.MaxInt64))
	readOffsets(d, &g.Tombstones)
	for range d.Count(2) {
		var x Extent
		readOffsets(d, &x.End)
		x.Entry = storage.Index(d.Uvarint())
		if x.End <= g.Covered() || x.End > g.Cut || x.Entry <= g.Begin {
			d.Failf("extent %d is out of order", len(g.Extents))
			break
		}
		g.Extents = append(g.Extents, x)
	}
	return g
}
