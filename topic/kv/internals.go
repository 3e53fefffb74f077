package kv

import "github.com/stelelog/stele/internal/engine/access"

// Internals is reserved for the packages of this module. Its result may change in any release.
func Internals() access.KeyValues[Store, Tx, Op] {
	return access.KeyValues[Store, Tx, Op]{
		Failed:  func(err error) Op { return Op{err: err} },
		Belongs: func(tx *Tx, s *Store) bool { return tx.store.id == s.id },
		Merging: func(o Op, merge func(old, value []byte) []byte) Op {
			o.merge = merge
			return o
		},
	}
}
