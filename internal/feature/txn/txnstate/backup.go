package txnstate

import (
	"slices"

	"github.com/stelelog/stele/internal/engine/machine/copystate"
)

// Committed reports whether s includes the transaction at position m of the relay streams
// identified by channel.
func (s *State) Committed(channel uint64, m copystate.Mark) bool {
	return channel == s.channel && m.Compare(s.last) <= 0
}

// MayHaveAdvanced reports whether a transaction may have moved the offsets of a group
// between an earlier state and s.
func (s *State) MayHaveAdvanced(earlier *State, group string) bool {
	if s.last == earlier.last {
		return false
	}
	unseen := s.opened - earlier.opened // sessions opened and closed between the two states
	for _, o := range s.sessions {
		if o.id > earlier.opened {
			unseen--
		}
	}
	inGroup := func(o session) bool { return o.group == group }
	return unseen != 0 || slices.ContainsFunc(s.sessions, inGroup) || slices.ContainsFunc(earlier.sessions, inGroup)
}
