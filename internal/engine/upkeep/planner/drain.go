package planner

import (
	"cmp"
	"slices"

	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic/record"
)

// minCluster is the number of voters that an unforced decommission must leave, and the most
// replicas of a topic whose count follows the cluster.
const minCluster = 3

// noteDepartures counts the members that stay, and marks the draining ones that may have to.
func (p *planner) noteDepartures(members []metastore.Member) {
	var allVoters, voters int // with and without the draining ones
	for _, m := range members {
		if !m.Liveness.Observer {
			allVoters++
		}
		if m.Liveness.Draining() {
			continue
		}
		p.staying++
		if !m.Liveness.Observer {
			voters++
		}
	}

	for _, m := range members {
		n := p.byID[m.Node]
		n.mayStay = n.waits
		if m.Liveness.Departure != metastore.Drains || n.successor != 0 {
			continue
		}
		p.unforced = append(p.unforced, n)
		if m.Liveness.Automatic && !n.dead && standing.MayLeaveOneVoter(allVoters) {
			continue // no further member is needed for it to leave
		}

		voteNeeded := !m.Liveness.Observer && voters < minCluster
		n.mayStay = voteNeeded || m.Liveness.Dead || m.Liveness.Automatic
	}
}

// holdsImmovable reports whether n has a replica with nowhere to go, of a topic whose count is fixed.
func (p *planner) holdsImmovable(n *planNode) bool {
	return slices.ContainsFunc(p.parts, func(pp planPartition) bool {
		pp.places = pp.part.Replicas // the destination of a move in progress may have failed
		fixed := pp.topic.MinReplicas == 0 && pp.topic.State.Kept()
		return fixed && pp.on(n.id) >= 0 && !p.hasSurplus(&pp) && p.destination(&pp, n) == nil
	})
}

// wanted returns the number of replicas that pp should have. The metadata lowers a count that follows
// the cluster as soon as a member drains, so the members that may have to stay are added back.
func (p *planner) wanted(pp *planPartition) int {
	t := pp.topic
	if t.MinReplicas == 0 {
		return int(t.Config.Replicas)
	}

	size := min(int(t.Config.Replicas), p.staying) // the metadata does not know of a drain that is only planned
	for _, n := range p.unforced {
		if n.mayStay {
			size++
		}
	}
	return max(int(t.MinReplicas), min(size, minCluster))
}

// expendable reports whether a draining replica that has nowhere to go can be removed although it is
// not surplus. That happens when the only spare node is dead or failing, and the departure is certain.
func (p *planner) expendable(pp *planPartition, place int) bool {
	n := p.byID[pp.places[place].Node]
	contested := slices.ContainsFunc(p.unforced, func(other *planNode) bool { return other != n })
	if n.mayStay || contested {
		return false
	}

	// A disk can be enlarged, so a lack of room is no reason to give up a copy.
	if p.hasSpare(pp) || p.lastResort(pp, n) != nil {
		return false
	}
	return pp.topic.MinReplicas != 0 && len(pp.places) > 2 && p.hasQuorum(pp, place)
}

// isSpare reports whether n could take a replica of pp, given the room.
func (n *planNode) isSpare(pp *planPartition) bool { return n.gives && pp.on(n.id) < 0 }

func (p *planner) hasSpare(pp *planPartition) bool {
	return slices.ContainsFunc(p.nodes, func(n *planNode) bool { return n.isSpare(pp) })
}

// dependsOnStopping reports whether pp would lose its majority with the disks of its stopping nodes.
func (p *planner) dependsOnStopping(pp *planPartition) bool {
	nodes := p.nodesAfter(pp, nil, nil)
	stops := func(n *planNode) bool { return n.state == standing.Stopping }
	return slices.ContainsFunc(nodes, stops) && !standing.Majority(nodes, func(n *planNode) bool { return n.state.Serves() })
}

// urgent returns the partitions that cannot wait for their turn. First come those that would have no
// majority without their dead and draining nodes, then those that are losing a disposable disk.
// Within each kind, fewer remaining copies come first.
func (p *planner) urgent() []*planPartition {
	var endangered, disposed []*planPartition
	for i := range p.parts {
		switch pp := &p.parts[i]; {
		case 2*p.remaining(pp) <= len(pp.places):
			endangered = append(endangered, pp)
		case p.losesDisk(pp):
			disposed = append(disposed, pp)
		}
	}

	fewer := func(a, b *planPartition) int { return cmp.Compare(p.remaining(a), p.remaining(b)) }
	slices.SortStableFunc(endangered, fewer)
	slices.SortStableFunc(disposed, fewer)
	return append(endangered, disposed...)
}

// remaining counts the replicas of pp on nodes that are neither dead nor draining.
func (p *planner) remaining(pp *planPartition) (count int) {
	for _, a := range pp.places {
		if !p.byID[a.Node].departs() {
			count++
		}
	}
	return count
}

// losesDisk reports whether pp has a replica on a disposable node that is dead or draining.
func (p *planner) losesDisk(pp *planPartition) bool {
	return slices.ContainsFunc(pp.places, func(a metastore.Assignment) bool {
		n := p.byID[a.Node]
		return n.disposable && n.departs()
	})
}

// departs reports whether n is dead, stopping or draining.
func (n *planNode) departs() bool { return n.state != standing.Counts }

// departureRank is higher for a node that should give up its replica sooner.
func (n *planNode) departureRank() (rank int) {
	if n.dead {
		rank += 4
	}
	if n.drains {
		rank += 3
	}
	if n.mayStay {
		rank--
	}
	if n.waits {
		rank--
	}
	return rank
}

// sources returns the draining and lost nodes of pp, in the order in which they give up their replicas.
func (p *planner) sources(pp *planPartition) (sources []*planNode) {
	for _, a := range pp.places {
		if n := p.byID[a.Node]; n.drains || n.lost {
			sources = append(sources, n)
		}
	}

	// All partitions break ties alike, so that one spare node is enough for one member to leave.
	slices.SortFunc(sources, func(a, b *planNode) int {
		return cmp.Or(cmp.Compare(b.departureRank(), a.departureRank()), cmp.Compare(a.id, b.id))
	})
	return sources
}

// evacuate plans the move of one replica of pp off a draining or lost node.
func (p *planner) evacuate(pp *planPartition, limit int) {
	if !p.mayStart(pp, limit) {
		return
	}

	for _, from := range p.sources(pp) {
		place := pp.on(from.id)
		switch to := p.destination(pp, from); {
		case to != nil && from.drains:
			p.move(pp, place, to.id, ForDrain)
		case to != nil:
			p.move(pp, place, to.id, ForRepair)
		case from.drains && !p.hasSurplus(pp) && p.expendable(pp, place):
			p.remove(pp, place, ForDrain)
		default:
			continue
		}
		return
	}
}

// lastResort returns a stopping node that can take the replica on from, if no other node could, or nil.
func (p *planner) lastResort(pp *planPartition, from *planNode) (best *planNode) {
	// Between two nodes that wait, a replica would go back and forth.
	if (from.waits && !from.dead) || p.hasSpare(pp) {
		return nil
	}

	for _, n := range p.nodes {
		if n.lastResort && pp.on(n.id) < 0 && n.hasRoom(pp) && p.isBetter(pp, from, n, best) {
			best = n
		}
	}
	return best
}

// consolidate plans a move onto a node that is stopping but may not leave. When more nodes stop than
// may leave, that lets the others finish, so that as few disks as possible must be kept.
func (p *planner) consolidate(pp *planPartition, limit int) {
	for _, from := range p.sources(pp) {
		if !from.disposable || !p.mayStart(pp, limit) { // a fixed node's disk is the safer one
			continue
		}
		if to := p.lastResort(pp, from); to != nil {
			p.move(pp, pp.on(from.id), to.id, ForDrain)
		}
	}
}

// drain plans moves off draining and lost nodes, and records the draining replicas that are blocked.
func (p *planner) drain(pp *planPartition, limit int) {
	p.evacuate(pp, limit)
	if !pp.topic.State.Kept() || p.hasSurplus(pp) { // shrink removes a surplus later
		return
	}

	for place, a := range pp.places {
		from := p.byID[a.Node]
		if from.drains && p.destination(pp, from) == nil && !p.expendable(pp, place) {
			at := record.TopicPartition{Topic: pp.topic.Name, Partition: pp.part.Index}
			p.plan.Blocked = append(p.plan.Blocked, BlockedReplica{at, from.id})
		}
	}
}
