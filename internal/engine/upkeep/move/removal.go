package move

import (
	"slices"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A removal takes exactly one replica out of a partition and cannot be cancelled.
// If the planned replica is needed for a quorum because another one has died, the
// dead one is removed instead. The group's configuration records which it was.

// removalFacts is the state needed to choose the next step of a move that only removes a replica.
type removalFacts struct {
	assigned []storage.ReplicaID // according to the metadata
	current  []storage.ReplicaID // the leader and the followers that keep up
	dead     []storage.ReplicaID // silent, on a node that is marked dead
	corrupt  bool                // the leader's log awaits repair
}

func (mv *Mover) removalFacts(w *moveWork, place metastore.Partition, s *raftlog.Status) removalFacts {
	f := removalFacts{corrupt: w.r.Damage.Load() != nil}
	for _, a := range place.Replicas {
		f.assigned = append(f.assigned, a.Replica)
		var responds, current bool
		for _, p := range s.Progress {
			if p.Replica == a.Replica {
				responds = p.SinceContact >= 0 && p.SinceContact <= mv.Env.PresentTicks()
				current = responds && p.Match >= w.commit
			}
		}

		if current || a.Replica == s.Replica {
			f.current = append(f.current, a.Replica)
		} else if _, dead := mv.isDead(a.Node); dead && !responds {
			f.dead = append(f.dead, a.Replica)
		}
	}
	return f
}

// quorumWithout reports whether the group can still commit after removing r.
func (f *removalFacts) quorumWithout(r storage.ReplicaID) bool {
	current := len(f.current)
	if slices.Contains(f.current, r) {
		current--
	}
	return current > (len(f.assigned)-1)/2
}

func (f *moveFacts) stepOfRemoval() nextStep {
	r := &f.removal

	// A replica has already left, perhaps under another leader. A second one must not.
	for _, id := range r.assigned {
		if !f.isMember(id) {
			return nextStep{step: stepFinish, phase: phaseFinished, removed: id, why: "the surplus replica has left the group"}
		}
	}

	old := f.target.Remove
	if !r.quorumWithout(old) && len(r.dead) > 0 {
		old = r.dead[0]
	}

	switch {
	case !r.quorumWithout(old):
		return nextStep{step: stepWait, phase: phaseStarted, why: "the remaining replicas would have no quorum"}
	case old == f.target.Remove && f.storeLoading:
		return nextStep{step: stepWait, phase: phaseStarted, why: "no remaining replica serves the store"}
	case old == f.self:
		return nextStep{step: stepTransfer, phase: phaseSwaps, why: "transferring leadership away from the surplus replica"}
	case r.corrupt && len(r.assigned) == 2:
		return nextStep{step: stepWait, phase: phaseStarted, why: "the remaining replica awaits repair"}
	}

	// MinVoters refuses this change if another leader removed a different replica.
	change := raftlog.Change{Remove: []storage.ReplicaID{old}, MinVoters: len(r.assigned) - 1}
	return nextStep{step: stepChange, phase: phaseSwaps, change: change, why: "removing the surplus replica"}
}
