// Package mirrorstate is the state machine of feature ext.Mirrors: how far the streams from other
// clusters have been copied into a partition. It needs cluster version 10.
//
// A [Stream] is one partition of one source, and all of it goes to one partition of the destination, which
// is its home. Partition 0 chooses the home and remembers it, so senders agree on it even while partitions
// are added. A stream is therefore opened in partition 0 first, and then in its home.
//
// Each batch carries a [Span], which names the stream's position before and after the batch. The home
// appends the batch only if it has exactly the earlier position, and stores the later one in the same
// entry. Retries, concurrent senders and a destination that has lost batches thus cause no repetition
// and no gap.
package mirrorstate

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/stelelog/stele/internal/engine/era"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// MaxStreams bounds the streams of a partition. Partition 0 has all those of its topic.
const MaxStreams = 10_000

var (
	errMalformed = raftlog.Refused(errors.New("mirror: malformed data"))
	errMoved     = raftlog.Refused(errors.New("mirror: the batch does not follow the stream's position"))
	errFull      = raftlog.Refused(fmt.Errorf("mirror: the topic already has %d source partitions: "+
		"remove retired sources with `stele mirror forget`, or use another topic", MaxStreams))
)

// A Stream is a partition of another cluster, as its destination knows it.
type Stream struct {
	Name   string // of the source
	Source ext.Partition
	Home   uint32
	Mark   Mark
	Active int64 // when it was opened or last appended to, in Unix ms
}

// An ID stands for a stream's name and source in a Span, which has no room for them.
type ID [16]byte

// ID returns the identity of s.
func (s Stream) ID() ID {
	sum := sha256.Sum256(s.appendIdentity(nil))
	return ID(sum[:len(ID{})])
}

func (s Stream) compare(t Stream) int {
	return cmp.Or(
		cmp.Compare(s.Name, t.Name),
		bytes.Compare(s.Source.Incarnation[:], t.Source.Incarnation[:]),
		cmp.Compare(s.Source.Index, t.Source.Index),
	)
}

// A Mark says how far a stream has been copied.
type Mark struct {
	ext.Position        // in the source, after the last record that was copied
	Fingerprint  uint64 // of that record, or 0 if there is none
	Lost         uint64 // how many offsets the source has removed before they were copied
}

// A Span describes the step of a stream that one batch makes.
type Span struct {
	Stream ID
	After  ext.Mark // the position that the stream must have
	Next   Mark
}

// State holds the streams of a partition. It implements ext.Machine.
type State struct {
	streams map[ID]Stream
	reports map[ID]Report // of open streams
	origin  Origin
	eras    era.Table // of the restored records, unless they all have that of the origin

	generation  Generation        // of the streams that are opened from now on
	generations map[ID]Generation // of open streams, unless it is 0
}

// New returns the initial state.
func New() *State {
	return &State{
		streams:     map[ID]Stream{},
		reports:     map[ID]Report{},
		generations: map[ID]Generation{},
	}
}

// Find returns a stream, if it is open.
func (s *State) Find(id ID) (Stream, bool) {
	stream, ok := s.streams[id]
	return stream, ok
}

// Streams returns the streams, sorted by name and source.
func (s *State) Streams() []Stream { return slices.SortedFunc(maps.Values(s.streams), Stream.compare) }

// HasStreams reports whether any stream is open.
func (s *State) HasStreams() bool { return len(s.streams) > 0 }

// Holds implements ext.Machine.
func (s *State) Holds() []ext.Hold { return nil }

// Admit advances a stream by an encoded Span, or returns why the batch must not be appended. stamp is
// the batch's append time.
func (s *State) Admit(encoded []byte, stamp int64) error {
	span, err := decodeSpan(encoded)
	if err != nil {
		return err
	}
	stream, open := s.streams[span.Stream]
	if !stream.precedes(span, open) {
		return errMoved
	}

	stream.Mark = span.Next
	stream.Active = stamp
	s.streams[span.Stream] = stream
	return nil
}

// precedes reports whether a batch is the next of a stream, which may not be open.
func (s Stream) precedes(span Span, open bool) bool {
	return open && s.Mark.Mark == span.After
}

// Apply implements ext.Machine.
func (s *State) Apply(e ext.Entry, command []byte) (any, error) {
	d := newDecoder(command)
	switch op := d.Byte(); op {
	case opOpen:
		among := uint32(d.UvarintMax(maxPartitions))
		streams := readStreams(d)
		if d.End() == nil {
			return nil, s.open(streams, among, e.Stamp)
		}

	case opSigned:
		return nil, s.applySigned(d, e.Stamp)

	case opForget:
		name, source := readSource(d)
		if d.End() == nil {
			s.forget(name, source)
		}

	case opReport:
		reports := readReports(d)
		if d.End() == nil {
			s.report(reports)
		}

	case opSetOrigin:
		origin := readOrigin(d)
		if d.End() == nil {
			s.origin = origin
		}

	case opInherit:
		eras := era.Read(d)
		if d.End() == nil {
			s.eras = eras
		}

	case opSetGeneration:
		generation := Generation(d.Uvarint())
		if d.End() == nil {
			s.generation = generation
		}

	case opProbe:
		return nil, d.End()

	default:
		d.Failf("command %d", op)
	}
	return nil, d.Err()
}

// open adds the streams that are not open yet. If among is not 0, it chooses their homes among so many partitions.
func (s *State) open(streams []Stream, among uint32, now int64) error {
	for _, stream := range streams {
		id := stream.ID()
		if _, open := s.streams[id]; open {
			continue
		}
		if len(s.streams) == MaxStreams {
			return errFull
		}

		if among > 0 {
			stream.Home = s.emptiest(among)
		}
		stream.Active = cmp.Or(stream.Active, now)
		s.streams[id] = stream
		s.setGeneration(id, s.generation)
	}
	return nil
}

// emptiest returns the first of the partitions that are home to the fewest streams.
func (s *State) emptiest(among uint32) uint32 {
	counts := make([]int, among)
	for _, stream := range s.streams {
		if stream.Home < among {
			counts[stream.Home]++
		}
	}
	return uint32(slices.Index(counts, slices.Min(counts)))
}

func (s *State) forget(name string, source storage.Incarnation) {
	for id, stream := range s.streams {
		if stream.Name == name && stream.Source.Incarnation == source {
			delete(s.streams, id)
			delete(s.reports, id)
			delete(s.generations, id)
		}
	}
}

// Relatives returns the streams that have the name of a stream, but come from another topic.
func (s *State) Relatives(of Stream) *State {
	some := New()
	for id, stream := range s.streams {
		if stream.Name == of.Name && stream.Source.Incarnation != of.Source.Incarnation {
			some.streams[id] = stream
		}
	}
	return some
}

// Merge returns the streams of a topic, given the states of its partitions in order. Each has the mark of
// its home, or the one that partition 0 has for it if it is not open there yet. It leaves out the reports.
func Merge(partitions []*State) *State {
	all := New()
	for p, s := range partitions {
		if p == 0 {
			all.copyGenerations(s)
		}
		for id, stream := range s.streams {
			earlier, known := all.streams[id]
			switch {
			case int(stream.Home) >= len(partitions): // its home was added after the partitions were counted
			case !known, earlier.Home == uint32(p):
				all.streams[id] = stream
			}
		}
	}
	return all
}

// Split is the inverse of Merge. It returns the streams that each partition needs to have open.
func (s *State) Split() map[uint32][]Stream {
	by := map[uint32][]Stream{}
	for _, stream := range s.Streams() {
		by[0] = append(by[0], stream)
		if stream.Home != 0 {
			by[stream.Home] = append(by[stream.Home], stream)
		}
	}
	return by
}
