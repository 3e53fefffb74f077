package mirrorstate

import (
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/storage"
)

// A source that was forgotten can return on another disk, whose topic has the same incarnation but other records. A backup
// of that topic may then be of either disk. From cluster version 11, a partition therefore remembers which streams it has
// forgotten. See format.go for the notation.
//
//	forgotten  count | each stream ID (16), oldest first
//	command    version (1) | 13 (forget and remember) | source

// maxForgotten bounds the forgotten streams that a partition remembers.
const maxForgotten = MaxStreams

func encodeForgetAndRemember(name string, source storage.Incarnation) []byte {
	return appendSource(begin(opForgetAndRemember), name, source)
}

// remember notes that the streams of a source are about to be forgotten.
func (s *State) remember(name string, source storage.Incarnation) {
	for _, stream := range s.Streams() { // in order, so that all replicas have the same bytes
		if stream.Name == name && stream.Source.Incarnation == source && !s.wasForgotten(stream.ID()) {
			s.forgotten = append(s.forgotten, stream.ID())
		}
	}
	s.forgotten = s.forgotten[max(len(s.forgotten)-maxForgotten, 0):]
}

func (s *State) wasForgotten(id ID) bool { return slices.Contains(s.forgotten, id) }

func appendForgotten(b []byte, ids []ID) []byte {
	b = codec.AppendUvarints(b, len(ids))
	for _, id := range ids {
		b = append(b, id[:]...)
	}
	return b
}

func readForgotten(d *codec.Decoder) (ids []ID) {
	for range d.CountMax(maxForgotten, len(ID{})) {
		var id ID
		d.Fill(id[:])
		ids = append(ids, id)
	}
	return ids
}
