package copystate

import (
	"iter"
	"maps"
)

// Streams returns each incoming stream with the position (mark) of its last delivered record.
func (s *State) Streams() iter.Seq2[Stream, Mark] { return maps.All(s.last) }

// Last returns the position of a stream's last delivered record, or the zero Mark.
func (s *State) Last(stream Stream) Mark { return s.last[stream] }

// Reach returns the highest position of a stream that the partition has had. It is above Last if a
// ledger has gaps.
func (s *State) Reach(stream Stream) Mark {
	if l := s.ledgers[stream]; l.gapped() {
		return Mark{l.Epoch, uint64(l.Settled[len(l.Settled)-1].To)}
	}
	return s.last[stream]
}

// Restored returns the state of a partition that has the given ledgers.
func Restored(ledgers map[Stream]Ledger) *State {
	s := newState()
	for stream, l := range ledgers {
		s.store(stream, l)
	}
	return s
}
