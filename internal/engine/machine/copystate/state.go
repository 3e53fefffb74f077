// Package copystate copies records from one partition to another exactly once.
//
// The source numbers its outgoing records with rising positions (marks), in replicated state, and
// always sends the oldest that it has not seen confirmed. A batch carries the [Span] of its marks.
// The target appends it only if all are above the last mark it stored for the stream, and stores
// the new mark in the same entry. Retries, regrouped batches and deposed leaders therefore add no
// duplicates.
//
// Dead letters return to their queue in any order, so such a stream has a [Ledger] of ranges too.
//
// Formats, in uvarints:
//
//	stream   incarnation (16 bytes), partition, channel
//	mark     epoch, sequence
//	span     stream, first mark, last mark
//	ranges   count, and for each: distance from the end of the one before, length
//	ledger   epoch, settled ranges, discarded ranges, picked (1 byte)
//	state    version (1 byte: 1), count, and by rising stream: stream, mark.
//	         Version 2 continues with a count that is not 0, and by rising stream: stream, ledger
//	command  version (1 byte: 1), incarnation whose streams are closed (16 bytes); or see ledgerVersion
package copystate

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"errors"
	"maps"
	"math"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

const (
	version = 1
	// withLedgers is the version of a state that has ledgers.
	withLedgers = 2
	// maxStreams bounds the streams into one partition.
	maxStreams = 16384
)

var (
	errMalformed = raftlog.Refused(errors.New("relay: malformed data"))
	errDelivered = raftlog.Refused(errors.New("relay: records were already delivered"))
	errFull      = raftlog.Refused(errors.New("relay: the partition has too many incoming streams"))
)

// A Stream identifies a sequence of records from one partition. The target keeps
// it until the source topic is deleted.
type Stream struct {
	Source  ext.Partition
	Channel uint64 // distinguishes the source's streams
}

func (s Stream) compare(t Stream) int {
	return cmp.Or(bytes.Compare(s.Source.Incarnation[:], t.Source.Incarnation[:]),
		cmp.Compare(s.Source.Index, t.Source.Index), cmp.Compare(s.Channel, t.Channel))
}

func (s Stream) append(b []byte) []byte {
	b = append(b, s.Source.Incarnation[:]...)
	return binary.AppendUvarint(binary.AppendUvarint(b, uint64(s.Source.Index)), s.Channel)
}

func readStream(d *codec.Decoder) (s Stream) {
	d.Fill(s.Source.Incarnation[:])
	s.Source.Index = d.Uvarint32()
	s.Channel = d.Uvarint()
	return s
}

// A Mark orders the records of a stream. The zero Mark precedes all records.
type Mark struct {
	Epoch    uint32 // recovery epoch (ext.EpochOf); a forced recovery may reuse sequences
	Sequence uint64
}

// Compare returns -1, 0 or 1 if m is before, equal to or after n.
func (m Mark) Compare(n Mark) int {
	return cmp.Or(cmp.Compare(m.Epoch, n.Epoch), cmp.Compare(m.Sequence, n.Sequence))
}

// Append encodes m.
func (m Mark) Append(b []byte) []byte {
	return binary.AppendUvarint(binary.AppendUvarint(b, uint64(m.Epoch)), m.Sequence)
}

// ReadMark decodes a Mark.
func ReadMark(d *codec.Decoder) Mark { return Mark{d.Uvarint32(), d.Uvarint()} }

// A Span identifies a batch by its stream and its first and last position in it.
type Span struct {
	Stream      Stream
	First, Last Mark
}

// Append encodes s.
func (s Span) Append(b []byte) []byte { return s.Last.Append(s.First.Append(s.Stream.append(b))) }

func readSpan(d *codec.Decoder) Span {
	s := Span{readStream(d), ReadMark(d), ReadMark(d)}
	if s.First.Compare(s.Last) > 0 {
		d.Failf("the first stream position is after the last")
	}
	return s
}

// State is the last delivered position of each stream into a partition. It implements ext.Machine.
type State struct {
	last    map[Stream]Mark
	ledgers map[Stream]Ledger // those that say more than their marks
}

func newState() *State { return &State{last: map[Stream]Mark{}, ledgers: map[Stream]Ledger{}} }

// Decode is an ext.Decoder.
func Decode(data []byte) (ext.Machine, error) {
	s := newState()
	if len(data) == 0 {
		return s, nil
	}

	d := codec.NewDecoder(data, errMalformed)
	v := d.Version(withLedgers)
	var previous Stream
	for i := range d.CountMax(maxStreams, 20) {
		stream := readStream(&d)
		if i > 0 && previous.compare(stream) >= 0 {
			d.Failf("streams are out of order")
		}
		s.last[stream] = ReadMark(&d)
		previous = stream
	}

	if v == withLedgers {
		s.readLedgers(&d)
	}
	return s, d.End()
}

func (s *State) readLedgers(d *codec.Decoder) {
	n := d.CountMax(len(s.last), 20)
	for range n {
		stream := readStream(d)
		l := ReadLedger(d)
		if last, known := s.last[stream]; !known || last != l.mark() {
			d.Failf("a ledger does not match its mark")
		}
		s.store(stream, l)
	}
	if n == 0 || len(s.ledgers) != n {
		d.Failf("a ledger is missing or repeated")
	}
}

// Append implements ext.Machine.
func (s *State) Append(b []byte) []byte {
	v := byte(version)
	if len(s.ledgers) > 0 {
		v = withLedgers
	}

	b = binary.AppendUvarint(append(b, v), uint64(len(s.last)))
	for _, stream := range slices.SortedFunc(maps.Keys(s.last), Stream.compare) {
		b = s.last[stream].Append(stream.append(b))
	}

	if v == withLedgers {
		b = binary.AppendUvarint(b, uint64(len(s.ledgers)))
	}
	for _, stream := range slices.SortedFunc(maps.Keys(s.ledgers), Stream.compare) {
		b = s.ledgers[stream].Append(stream.append(b))
	}
	return b
}

// Holds implements ext.Machine.
func (s *State) Holds() []ext.Hold { return nil }

// Apply closes the streams of a deleted topic, or changes a ledger.
func (s *State) Apply(_ ext.Entry, command []byte) (any, error) {
	if isLedgerRequest(command) {
		return nil, s.applyToLedger(command)
	}

	var source storage.Incarnation
	d := codec.NewDecoder(command, errMalformed)
	d.Version(version)
	d.Fill(source[:])
	if d.End() == nil {
		maps.DeleteFunc(s.last, func(k Stream, _ Mark) bool { return k.Source.Incarnation == source })
		maps.DeleteFunc(s.ledgers, func(k Stream, _ Ledger) bool { return k.Source.Incarnation == source })
	}
	return nil, d.Err()
}

// Admit checks that a batch, given by its encoded stream and positions (Span), is not a duplicate.
// If it returns nil, the batch must be appended.
func (s *State) Admit(span []byte, _ int64) error {
	d := codec.NewDecoder(span, errMalformed)
	sp := readSpan(&d)
	exact := d.Len() > 0 // it settles its own offsets, and not those before
	if exact && (!d.Bool() || sp.First.Epoch != sp.Last.Epoch || sp.First.Sequence == 0 || sp.Last.Sequence > math.MaxInt64) {
		d.Failf("the span is no range of dead letters")
	}

	last, known := s.last[sp.Stream]
	switch {
	case d.End() != nil:
		return d.Err()
	case exact:
		return s.settle(sp.Stream, sp.First.Epoch, Range{storage.Offset(sp.First.Sequence - 1), storage.Offset(sp.Last.Sequence)}, false)
	case s.ledgers[sp.Stream].Picked:
		return errPicked
	case sp.First.Compare(last) <= 0:
		return errDelivered
	case !known && len(s.last) >= maxStreams:
		return errFull
	}

	s.advance(sp)
	return nil
}
