package move

import (
	"time"

	"github.com/stelelog/stele/internal/engine/local"
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// Canceling a move discards its copy, which may have taken hours. If the partition needs the copy and only the
// same node could take it, that gains nothing, so the move waits longer for a destination that is down. It holds
// no slot meanwhile; see obstructed.

// awaitFor replaces lostAfter for such a move. It equals the default of Config.RebuildAfter, after which the
// cluster stops expecting a node back.
const awaitFor = 15 * time.Minute

// awaitsDestination reports whether the partition p of t, whose move adds a replica, has nothing better to do
// than to wait for the destination.
func awaitsDestination(t *metastore.Topic, p metastore.Partition, copies memberCopies) bool {
	var remaining uint32
	for _, a := range p.Replicas {
		c := copies[a.Node]
		source := a.Replica == p.Target.Remove
		if !source {
			remaining++
		}

		if source && c.State() == standing.Counts {
			return false // the partition is complete without the move
		}

		// If the count follows the cluster, a decommission can remove a replica that has nowhere to go.
		rebuilt := source && c.Down
		if c.Member.Draining() && !rebuilt && t.MinReplicas != 0 {
			return false
		}
	}

	surplus := remaining >= uint32(t.Config.Replicas)
	return !surplus && !copies.hasSpare(p)
}

// awaits reports whether the move of r keeps its copy although the destination to is down.
func (mv *Mover) awaits(r *local.Replica, place metastore.Partition, to storage.NodeID, copies memberCopies) bool {
	if c := copies[to]; !c.Down || c.Member.Draining() || mv.DeadFor(to) >= awaitFor {
		return false
	}

	t, err := mv.Env.Meta.TopicByIncarnation(r.Incarnation)
	return err == nil && awaitsDestination(&t, place, copies)
}
