package move

import (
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
	if p.Target.Adds() {
		if to := of(p.Target.Add.Node); to.Down() || to.Draining() {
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

// yields reports whether the move of p, which adds a replica, delays the replacement of a disposable
// disk. Such a move is canceled. The planner starts none for which this holds.
func yields(p metastore.Partition, of livenessOf) bool {
	var handOver, rebuild, optional bool
	for _, a := range p.Replicas {
		l := of(a.Node)
		handOver = handOver || (l.Disposable && l.Draining())
		rebuild = rebuild || (l.Disposable && l.Down())
		if a.Replica == p.Target.Remove {
			optional = !l.Draining() && !l.Down()
		}
	}

	to := of(p.Target.Add.Node)
	switch {
	case to.Disposable && to.Dead: // what it has copied is probably gone
		return true
	case to.Down(), p.Target.Stuck && !to.TakesReplicas():
		return handOver || rebuild
	}
	return handOver && optional
}
