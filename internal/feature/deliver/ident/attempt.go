package ident

import (
	"sync"

	"github.com/stelelog/stele/storage"
)

// An Attempt is shared by the copies of one delivered message. It remembers who has done which step, so that a second
// change under the same step is refused instead of being skipped. The zero value is ready, and safe for concurrent use.
type Attempt struct {
	mu       sync.Mutex
	inRun    bool
	finished map[Step]uint64 // by the number of the caller
}

// A Step is a step of a job in a key-value store of any cluster.
type Step struct {
	Cluster storage.ClusterID
	Store   string
	Name    string
}

// BeginRun notes that the message is the argument of one call of a handler. a may be nil.
func (a *Attempt) BeginRun() {
	if a != nil {
		a.mu.Lock()
		defer a.mu.Unlock()
		a.inRun = true
	}
}

// InRun reports whether BeginRun was called. a may be nil.
func (a *Attempt) InRun() bool {
	if a == nil {
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.inRun
}

// FinishedByOther reports whether another caller has finished a step. a may be nil.
func (a *Attempt) FinishedByOther(step Step, caller uint64) bool {
	if a == nil {
		return false
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	first, finished := a.finished[step]
	return finished && first != caller
}

// Finish notes that a caller has done a step, or found it done, unless another has. a may be nil.
func (a *Attempt) Finish(step Step, caller uint64) {
	if a == nil {
		return
	}
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.finished == nil {
		a.finished = map[Step]uint64{}
	}
	if _, finished := a.finished[step]; !finished {
		a.finished[step] = caller
	}
}
