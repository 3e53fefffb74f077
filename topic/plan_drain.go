package topic

import (
	"cmp"
	"slices"

	"github.com/stelelog/stele/metastore"
)

// minCluster is the number of voters that an unforced decommission must leave, and the most
// replicas of a topic whose count follows the cluster.
const minCluster = 3

// noteDepartures counts the members that stay, and marks the draining ones that may have to.
func (p *planner) noteDepartures(members []metastore.Member) {
	voters := 0
	for _, m := range members {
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
		if m.Liveness.Departure != metastore.Drains || n.successor != 0 {
			continue
		}
		p.unforced = append(p.unforced, n)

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
// not surplus. That happens when the only spare node is dead or impaired, and the departure is certain.
func (p *planner) expendable(pp *planPartition, place int) bool {
	n := p.byID[pp.places[place].Node]
	contested := slices.ContainsFunc(p.unforced, func(other *planNode) bool { return other != n })
	if n.mayStay || contested {
		return false
	}
	return pp.topic.MinReplicas != 0 && len(pp.places) > 2 && p.hasQuorum(pp, place)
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

// departs reports whether n is dead or draining.
func (n *planNode) departs() bool { return n.dead || n.drains }

// departureRank is higher for a node that should give up its replica sooner.
func (n *planNode) departureRank() (rank int) {
	if n.dead {
		rank += 3
	}
	if n.drains {
		rank += 2
	}
	if n.mayStay {
		rank--
	}
	return rank
}

// evacuate plans the move of one replica of pp off a draining or lost node.
func (p *planner) evacuate(pp *planPartition, limit int) {
	if !p.mayStart(pp, limit) {
		return
	}

	var sources []*planNode
	for _, a := range pp.places {
		if n := p.byID[a.Node]; n.drains || n.lost {
			sources = append(sources, n)
		}
	}

	// All partitions break ties alike, so that one spare node is enough for one member to leave.
	slices.SortFunc(sources, func(a, b *planNode) int {
		return cmp.Or(cmp.Compare(b.departureRank(), a.departureRank()), cmp.Compare(a.id, b.id))
	})

	for _, from := range sources {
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

// drain plans moves off draining and lost nodes, and records the draining replicas that are blocked.
func (p *planner) drain(pp *planPartition, limit int) {
	p.evacuate(pp, limit)
	if !pp.topic.State.Kept() || p.hasSurplus(pp) { // shrink removes a surplus later
		return
	}

	for place, a := range pp.places {
		from := p.byID[a.Node]
		if from.drains && p.destination(pp, from) == nil && !p.expendable(pp, place) {
			at := TopicPartition{Topic: pp.topic.Name, Partition: pp.part.Index}
			p.plan.Blocked = append(p.plan.Blocked, BlockedReplica{at, from.id})
		}
	}
}
