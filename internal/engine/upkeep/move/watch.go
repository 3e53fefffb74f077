package move

import (
	"sync"

	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/notify"
)

// A watchList holds the partitions that may need a step of a move or a leadership transfer.
type watchList struct {
	changed notify.Signal

	mu  sync.Mutex
	set map[wire.Address]bool
}

// Check schedules a pass of the Mover if r has a move or leadership transfer to do. It must be
// called after r is opened, is relocated, becomes leader or changes its configuration. It is safe
// for concurrent use.
func (mv *Mover) Check(r *local.Replica) {
	if !mv.needsWork(r) {
		return
	}
	w := &mv.watch
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.set == nil {
		w.set = map[wire.Address]bool{}
	}
	w.set[r.Address] = true
	w.changed.Broadcast()
}

func (mv *Mover) needsWork(r *local.Replica) bool {
	lead := r.Lead.Load()
	place := r.Place.Load()
	misplaced := !mv.NoHandBack && len(place.Replicas) > 0 && place.Replicas[0].Node != mv.Env.Node
	return lead.Role.IsLeader() && (place.Target != nil || lead.Learners || misplaced)
}

// watched returns the replicas that need work, and stops watching the others.
func (mv *Mover) watched() (all []*local.Replica) {
	moves := mv.Env.Meta.Moves() // the reconciler may not have updated their replicas' placement yet
	w := &mv.watch
	w.mu.Lock()
	defer w.mu.Unlock()

	for a := range w.set {
		if r := mv.Env.Replicas.Get(a); r != nil && mv.needsWork(r) {
			all = append(all, r)
		} else {
			delete(w.set, a)
		}
	}

	for _, m := range moves {
		a := wire.Address{Incarnation: m.Incarnation, Partition: m.Partition}
		if r := mv.Env.Replicas.Get(a); r != nil && !w.set[a] {
			all = append(all, r)
		}
	}
	return all
}
