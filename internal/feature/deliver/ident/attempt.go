package ident

import (
	"slices"
	"sync/atomic"

	"github.com/stelelog/stele/storage"
)

// An Attempt is shared by the copies of a message that one call of a handler has. The zero value is ready, and safe for
// concurrent use.
type Attempt struct {
	finished atomic.Pointer[[]finish]
}

// A Store identifies a key-value store among all clusters.
type Store struct {
	Cluster storage.ClusterID
	Topic   string
}

// A finish says which handler has done a job's unnamed step in a store.
type finish struct {
	store   Store
	handler uint64
}

// FinishedByOther reports whether a handler other than the given one has called Finish for a store. a may be nil.
func (a *Attempt) FinishedByOther(store Store, handler uint64) bool {
	if a == nil {
		return false
	}
	all := a.finished.Load()
	return all != nil && slices.ContainsFunc(*all, func(f finish) bool { return f.store == store && f.handler != handler })
}

// Finish notes that a handler has done the job's unnamed step in a store, or found it done. a may be nil.
func (a *Attempt) Finish(store Store, handler uint64) {
	for a != nil {
		old := a.finished.Load()
		all := []finish{{store, handler}}
		if old != nil {
			all = append(all, *old...)
		}
		if slices.Contains(all[1:], all[0]) || a.finished.CompareAndSwap(old, &all) {
			return
		}
	}
}
