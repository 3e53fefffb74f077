package mirrorstate

import (
	"encoding/binary"
	"math"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/era"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// Formats. A size in parentheses is in bytes, other numbers are uvarints, and a name begins with its length.
//
//	source   name | incarnation (16)
//	stream   source | partition | home | epoch | offset | guard | fingerprint | lost | active (a varint)
//	streams  count | each stream, by rising name, incarnation and partition
//	state    1 (1) | streams
//	         2 (1) | streams | the report of each | origin       only if it has any of those
//	         3 (1) | streams | the report of each | origin | eras | generation | the generation of each stream
//	                                                             only if it has eras or generations; cluster version 13
//	command  version (1) | 1 (open) | among | streams
//	         version (1) | 2 (forget) | source
//
// The files report.go, origin.go, share.go, fingerprint.go, search.go and probe.go have the rest of what cluster version 11 has added.
// The files origin.go and generation.go have the commands and requests of version 13.
//
// A span is the body of a batch's relay clause, so that older clients and releases can read the batch. The
// spans of package copystate are shorter. Its integers are little-endian.
//
//	offset size
//	     0   16  stream        the start of the SHA-256 of its source and partition, encoded as above
//	    16    4  epoch         that the stream must have
//	    20    8  offset        that the stream must have
//	    28    4  next epoch
//	    32    8  next offset   above the earlier one, unless the epoch is higher
//	    40    8  guard
//	    48    8  fingerprint
//	    56    8  lost
const (
	version = 1
	// fullState is the version of a state with reports or an origin.
	fullState = 2
	// eraState is the version of a state with eras or generations.
	eraState = 3

	// SpanSize is the length of an encoded Span.
	SpanSize = batch.MirrorSpanSize

	// minStreamSize is the shortest encoding of a stream.
	minStreamSize = 26
	maxPartitions = metastore.MaxPartitions
)

// The kinds of commands and requests. The values are on disk and on the wire.
const (
	opOpen   = 1
	opForget = 2
	opFind   = 3
	opAppend = 4
	opList   = 5

	// These need cluster version 11.
	opReport          = 6
	opSigned          = 7
	opRelatives       = 8
	opSetOrigin       = 9
	opOrigin          = 10
	opFingerprint     = 11
	opProbe           = 12
	opLastFingerprint = 13
	opSearch          = 14

	// These need cluster version 13.
	opInherit       = 15
	opSetGeneration = 16
	opGeneration    = 17
)

func begin(op byte) []byte { return []byte{version, op} }

// newDecoder returns a decoder that is at the kind of a command or request.
func newDecoder(b []byte) *codec.Decoder {
	d := codec.NewDecoder(b, errMalformed)
	d.Version(version)
	return &d
}

func encodeOpen(streams []Stream, among uint32) []byte {
	return appendStreams(codec.AppendUvarints(begin(opOpen), among), streams)
}

func encodeForget(name string, source storage.Incarnation) []byte {
	return appendSource(begin(opForget), name, source)
}

func appendSource(b []byte, name string, source storage.Incarnation) []byte {
	return append(codec.AppendBytes(b, name), source[:]...)
}

func readSource(d *codec.Decoder) (name string, source storage.Incarnation) {
	name = d.String(storage.MaxNameLength)
	d.Fill(source[:])
	if storage.ValidateName(name) != nil {
		d.Failf("the name %q is invalid", name)
	}
	return name, source
}

func (s Stream) appendIdentity(b []byte) []byte {
	return codec.AppendUvarints(appendSource(b, s.Name, s.Source.Incarnation), s.Source.Index)
}

func readIdentity(d *codec.Decoder) (s Stream) {
	s.Name, s.Source.Incarnation = readSource(d)
	s.Source.Index = d.Uvarint32()
	return s
}

func (s Stream) append(b []byte) []byte {
	b = s.appendIdentity(b)
	b = codec.AppendUvarints(b, s.Home, s.Mark.Epoch)
	b = codec.AppendUvarints(b, uint64(s.Mark.Offset), uint64(s.Mark.Guard), s.Mark.Fingerprint, s.Mark.Lost)
	return binary.AppendVarint(b, s.Active)
}

func readStream(d *codec.Decoder) Stream {
	s := readIdentity(d)
	s.Home = uint32(d.UvarintMax(maxPartitions - 1))
	s.Mark.Epoch = d.Uvarint32()
	s.Mark.Offset = storage.Offset(d.UvarintMax(math.MaxInt64))
	s.Mark.Guard = ext.Guard(d.Uvarint())
	s.Mark.Fingerprint = d.Uvarint()
	s.Mark.Lost = d.Uvarint()
	s.Active = d.Varint()
	return s
}

func appendStreams(b []byte, streams []Stream) []byte {
	b = codec.AppendUvarints(b, len(streams))
	for _, s := range streams {
		b = s.append(b)
	}
	return b
}

func readStreams(d *codec.Decoder) (streams []Stream) {
	for i := range d.CountMax(MaxStreams, minStreamSize) {
		s := readStream(d)
		if i > 0 && streams[i-1].compare(s) >= 0 {
			d.Failf("the streams are out of order")
		}
		streams = append(streams, s)
	}
	return streams
}

// Append appends the encoding of s, which has SpanSize bytes.
func (s Span) Append(b []byte) []byte {
	le := binary.LittleEndian
	b = append(b, s.Stream[:]...)
	b = le.AppendUint32(b, s.After.Epoch)
	b = le.AppendUint64(b, uint64(s.After.Offset))
	b = le.AppendUint32(b, s.Next.Epoch)
	b = le.AppendUint64(b, uint64(s.Next.Offset))
	b = le.AppendUint64(b, uint64(s.Next.Guard))
	b = le.AppendUint64(b, s.Next.Fingerprint)
	return le.AppendUint64(b, s.Next.Lost)
}

func decodeSpan(b []byte) (s Span, _ error) {
	if len(b) != SpanSize {
		return s, errMalformed
	}

	le := binary.LittleEndian
	s.Stream = ID(b)
	s.After.Epoch = le.Uint32(b[16:])
	s.After.Offset = storage.Offset(le.Uint64(b[20:]))
	s.Next.Epoch = le.Uint32(b[28:])
	s.Next.Offset = storage.Offset(le.Uint64(b[32:]))
	s.Next.Guard = ext.Guard(le.Uint64(b[40:]))
	s.Next.Fingerprint = le.Uint64(b[48:])
	s.Next.Lost = le.Uint64(b[56:])

	// A batch that left the position as it was could be appended again.
	if s.Next.Offset < 0 || !(ext.Position{Mark: s.After}).Before(s.Next.Position) {
		return s, errMalformed
	}
	return s, nil
}

// Decode is an ext.Decoder.
func Decode(data []byte) (ext.Machine, error) { return Read(data) }

// Read is like Decode, with a precise type.
func Read(data []byte) (*State, error) {
	s := New()
	if len(data) == 0 {
		return s, nil
	}

	d := codec.NewDecoder(data, errMalformed)
	format := d.Version(eraState)
	streams := readStreams(&d)
	for _, stream := range streams {
		s.streams[stream.ID()] = stream
	}

	if format >= fullState {
		for _, stream := range streams {
			s.report([]streamReport{{stream.ID(), readReport(&d)}})
		}
		s.origin = readOrigin(&d)
	}

	if format >= eraState {
		s.eras = era.Read(&d)
		s.generation = Generation(d.Uvarint())
		for _, stream := range streams {
			s.setGeneration(stream.ID(), Generation(d.Uvarint()))
		}
	}
	return s, d.End()
}

// Append implements ext.Machine.
func (s *State) Append(b []byte) []byte { return s.appendUpTo(b, eraState) }

// appendUpTo encodes as much of the state as a format can hold. It uses the oldest format that holds the same, because
// the replicas of older releases must have the same bytes.
func (s *State) appendUpTo(b []byte, format byte) []byte {
	if format == eraState && len(s.eras) == 0 && !s.HasGenerations() {
		format = fullState
	}
	if format == fullState && len(s.reports) == 0 && s.origin == (Origin{}) {
		format = version
	}

	streams := s.Streams()
	b = appendStreams(append(b, format), streams)

	if format >= fullState {
		for _, stream := range streams {
			b = s.reports[stream.ID()].append(b)
		}
		b = s.origin.append(b)
	}

	if format >= eraState {
		b = binary.AppendUvarint(s.eras.Append(b), uint64(s.generation))
		for _, stream := range streams {
			b = binary.AppendUvarint(b, uint64(s.generations[stream.ID()]))
		}
	}
	return b
}

// Export implements ext.Exporter. It encodes only the streams and their generations, which is what a backup holds.
func (s *State) Export(b []byte) []byte {
	exported := State{streams: s.streams, generation: s.generation, generations: s.generations}
	return exported.Append(b)
}
