package move

import (
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// A move holds one of the cluster's slots, and keeps its partition from starting another move. A
// disposable node that stops needs both before its grace period ends, so it cannot wait for timeouts.

// livenessOf returns the status of a member.
type livenessOf func(storage.NodeID) metastore.Liveness

func (mv *Mover) liveness(node storage.NodeID) metastore.Liveness {
	m, _ := mv.Env.Meta.Member(node)
	return m.Liveness
}

// obstructed reports whether the metadata shows that the move of p cannot finish now. Such a move
// gives up its slot.
func obstructed(p metastore.Partition, of livenessOf) bool {
	for _, a := range p.Target.Added() {
		if to := of(a.Node); to.Down() || to.Draining() {
			return true
		}
	}

	live := 0
	for _, a := range p.Replicas {
		if !of(a.Node).Down() {
			live++
		}
	}
	return 2*live <= len(p.Replicas)
}

// memberCopies says of each member how far a partition could count on a copy there.
type memberCopies map[storage.NodeID]standing.Copy

func (mv *Mover) copies() memberCopies {
	members := mv.Env.Meta.Members()
	standings := mv.Briefs.Standings(members)

	copies := memberCopies{}
	for _, m := range members {
		copies[m.Node] = standings.Copy(m)
	}
	return copies
}

// hasSpare reports whether a healthy member that stays has no replica of p.
func (copies memberCopies) hasSpare(p metastore.Partition) bool {
	for node, c := range copies {
		if _, holds := p.On(node); !holds && c.State() == standing.Counts && c.Member.TakesReplicas() {
			return true
		}
	}
	return false
}

// yields reports whether the move of p, which adds a replica, delays the replacement of a disposable
// disk, or leads onto one that is about to go. Such a move is canceled. The planner starts none for
// which this holds.
func yields(p metastore.Partition, copies memberCopies) bool {
	var handOver, rebuild, optional bool
	for _, a := range p.Replicas {
		c := copies[a.Node]
		handOver = handOver || (c.Member.Disposable && (c.Stopping || c.Member.Draining()))
		rebuild = rebuild || (c.Member.Disposable && c.Down)
		if a.Replica == p.Target.Remove {
			optional = c.State() == standing.Counts
		}
	}

	to := copies[p.Target.Add.Node]
	switch {
	case to.Member.Disposable && to.Member.Dead: // what it has copied is probably gone
		return true
	case to.Stopping && (optional || copies.hasSpare(p)):
		return true
	case to.Down, p.Target.Stuck && !to.Member.TakesReplicas():
		return handOver || rebuild
	}
	return handOver && optional
}
