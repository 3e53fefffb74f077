package ext

import "github.com/stelelog/stele/storage"

// A Set is a bit set of features, the state machines that a partition can hold.
type Set uint64

// SetOf returns the set of the given features.
func SetOf(ids ...ID) (s Set) {
	for _, id := range ids {
		s |= 1 << id
	}
	return s
}

// Has reports whether s contains a feature.
func (s Set) Has(id ID) bool { return s&(1<<id) != 0 }

// A Snapshot is a partition as of one log entry. It reflects everything that was
// committed before it was asked for.
type Snapshot struct {
	Term       storage.Term
	Start, End storage.Offset
	Features   Set               // the state machines that have state
	States     [MaxID + 1][]byte // encodings of the requested ones, by ID
}
