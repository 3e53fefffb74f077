package fanstate

import (
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// Formats. Fields are uvarints unless a size in bytes is given.
//
//	position  recovery epoch, offset, lost
//	span      attach epoch, from position, to position
//	cursors   count, and for each: attach epoch, anchor's recovery epoch and offset, position
//	state     version(1), revision, cursors, inbound epoch, open(1), position
//
//	command   version(1), kind(1), and by kind:
//	  1 sync      revision, inbound epoch, count, and for each: attach epoch, from start(1)
//	  2 advance   span
//	  3 progress  cursors
//
//	request   version(1), kind(1), revision, and by kind:    response
//	  1 sync                                                 empty
//	  2 status                                               end offset, cursors
//	  3 position                                             position
//	  4 deliver   span, batch (may be absent)                position
const version = 1

const (
	commandSync byte = iota + 1
	commandAdvance
	commandProgress
)

// A Kind is the type of a request.
type Kind byte

// The kinds of requests.
const (
	KindSync Kind = iota + 1
	KindStatus
	KindPosition
	KindDeliver
)

// A Request is served once the partition's fan-out state has reached Revision. For KindPosition and
// KindDeliver, Revision is the topic revision at which the child was attached (attach epoch).
type Request struct {
	Kind     Kind
	Revision uint64
	Span     Span
	Batch    []byte
}

// Encode returns the request's encoding.
func (r Request) Encode() []byte {
	b := codec.AppendUvarints([]byte{version, byte(r.Kind)}, r.Revision)
	if r.Kind == KindDeliver {
		b = append(r.Span.Append(b), r.Batch...)
	}
	return b
}

// DecodeRequest decodes a request, whose batch aliases data.
func DecodeRequest(data []byte) (Request, error) {
	d := NewDecoder(data)
	d.Version(version)
	r := Request{Kind: Kind(d.Byte()), Revision: d.Uvarint()}
	if r.Kind == KindDeliver {
		r.Span = ReadSpan(d)
		r.Batch = d.Rest()
	} else if r.Kind < KindSync || r.Kind > KindDeliver {
		d.Failf("request kind %d", r.Kind)
	}
	return r, d.End()
}

// Status is the response to KindStatus.
type Status struct {
	End     storage.Offset
	Cursors []Cursor
}

// Encode returns the encoding of s.
func (s Status) Encode() []byte {
	return appendCursors(codec.AppendUvarints(nil, uint64(s.End)), s.Cursors)
}

// DecodeStatus decodes a Status.
func DecodeStatus(data []byte) (Status, error) {
	d := NewDecoder(data)
	s := Status{readOffset(d), readCursors(d)}
	return s, d.End()
}

// Command returns c as a command.
func (c Sync) Command() []byte {
	b := codec.AppendUvarints([]byte{version, commandSync}, c.Revision, c.Inbound, uint64(len(c.Children)))
	for _, child := range c.Children {
		b = codec.AppendBool(codec.AppendUvarints(b, child.Epoch), child.FromStart)
	}
	return b
}

// Command returns the command that advances a child's position in its parent without appending
// records.
func (s Span) Command() []byte { return s.Append([]byte{version, commandAdvance}) }

// Command returns p as a command.
func (p Progress) Command() []byte { return appendCursors([]byte{version, commandProgress}, p) }

func decodeCommand(data []byte) (command any, err error) {
	d := NewDecoder(data)
	d.Version(version)
	switch kind := d.Byte(); kind {
	case commandSync:
		c := Sync{Revision: d.Uvarint(), Inbound: d.Uvarint()}
		for range d.CountMax(metastore.MaxChildren, 2) {
			c.Children = append(c.Children, Child{d.Uvarint(), d.Bool()})
		}
		command = c
	case commandAdvance:
		command = ReadSpan(d)
	case commandProgress:
		command = Progress(readCursors(d))
	default:
		d.Failf("command kind %d", kind)
	}
	return command, d.End()
}

// Append implements ext.Machine.
func (s *State) Append(b []byte) []byte {
	b = appendCursors(codec.AppendUvarints(append(b, version), s.Revision), s.Cursors)
	return s.position.Append(codec.AppendBool(codec.AppendUvarints(b, s.inbound), s.open))
}

// Decode is an ext.Decoder.
func Decode(data []byte) (ext.Machine, error) {
	if len(data) == 0 {
		return new(State), nil
	}
	d := NewDecoder(data)
	d.Version(version)
	s := &State{d.Uvarint(), readCursors(d), d.Uvarint(), d.Bool(), ReadPosition(d)}
	return s, d.End()
}

// Append encodes s.
func (s Span) Append(b []byte) []byte {
	return s.To.Append(s.From.Append(codec.AppendUvarints(b, s.Epoch)))
}

// ReadSpan decodes a Span.
func ReadSpan(d *codec.Decoder) Span { return Span{d.Uvarint(), ReadPosition(d), ReadPosition(d)} }

// Append encodes p.
func (p Position) Append(b []byte) []byte {
	return codec.AppendUvarints(b, uint64(p.Epoch), uint64(p.Offset), p.Lost)
}

// ReadPosition decodes a Position.
func ReadPosition(d *codec.Decoder) Position { return Position{readMark(d), d.Uvarint()} }

// NewDecoder returns a decoder whose errors match ErrMalformed.
func NewDecoder(data []byte) *codec.Decoder { return new(codec.NewDecoder(data, ErrMalformed)) }

func appendCursors(b []byte, cursors []Cursor) []byte {
	b = codec.AppendUvarints(b, uint64(len(cursors)))
	for _, c := range cursors {
		b = c.Position.Append(codec.AppendUvarints(b, c.Epoch, uint64(c.Anchor.Epoch), uint64(c.Anchor.Offset)))
	}
	return b
}

func readCursors(d *codec.Decoder) (cursors []Cursor) {
	for range d.CountMax(metastore.MaxChildren, 6) {
		cursors = append(cursors, Cursor{d.Uvarint(), readMark(d), ReadPosition(d)})
	}
	return cursors
}

func readMark(d *codec.Decoder) ext.Mark {
	return ext.Mark{Epoch: d.Uvarint32(), Offset: readOffset(d)}
}

func readOffset(d *codec.Decoder) storage.Offset { return storage.Offset(d.UvarintMax(math.MaxInt64)) }
