package relay

import (
	"iter"
	"maps"
)

// Streams returns each stream with its last delivered mark.
func (s *State) Streams() iter.Seq2[Stream, Mark] { return maps.All(s.last) }

// Last returns the last delivered mark of a stream, or the zero Mark.
func (s *State) Last(stream Stream) Mark { return s.last[stream] }

// Restored returns the state of a partition that has received streams through some marks.
func Restored(last map[Stream]Mark) *State { return &State{last: last} }
