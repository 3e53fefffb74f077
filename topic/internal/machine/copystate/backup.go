package copystate

import (
	"iter"
	"maps"
)

// Streams returns each incoming stream with the position (mark) of its last delivered record.
func (s *State) Streams() iter.Seq2[Stream, Mark] { return maps.All(s.last) }

// Last returns the position of a stream's last delivered record, or the zero Mark.
func (s *State) Last(stream Stream) Mark { return s.last[stream] }

// Restored returns the state of a partition that has received each stream up to the given position.
func Restored(last map[Stream]Mark) *State { return &State{last: last} }
