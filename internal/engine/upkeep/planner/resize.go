package planner

import (
	"slices"

	"github.com/stelelog/stele/internal/engine/upkeep/move"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// planPolicy selects the optional parts of a plan.
type planPolicy struct {
	balance bool                          // spread replicas over zones and nodes
	lost    []raftlog.NodeID              // dead nodes whose replicas are rebuilt
	stuck   map[raftlog.NodeID]int        // recent moves that got stuck, by destination
	disks   map[raftlog.NodeID]*move.Disk // of the members that have responded; nil if none is asked
	behind  map[replicaOn]bool            // see fallenBehind; known only while a disk is full
	zoneDue []raftlog.NodeID              // members that may be about to announce a zone
	leaders bool                          // even out the preferred leaders
	delayed []raftlog.NodeID              // members that have failed repeatedly
	pairs   bool                          // a partition with one replica may gain two in one move
}

// run plans up to limit moves, the most urgent first.
func (p *planner) run(limit int, policy planPolicy) Plan {
	p.stuck = policy.stuck
	p.behind = policy.behind
	p.noteDisks(policy.disks)
	p.pairs = policy.pairs && !p.anyDisposable
	p.noteLargeMoves()
	for _, id := range policy.lost {
		p.node(id).lost = true
	}
	for _, n := range p.nodes {
		n.delayed = slices.Contains(policy.delayed, n.id)
		n.zoneDue = slices.Contains(policy.zoneDue, n.id)
		if n.anchors() {
			p.fixed++
		}
	}

	for _, pp := range p.urgent() {
		p.repair(pp, limit)
		p.shrink(pp, limit)
		p.evacuate(pp, limit)
	}

	p.each(p.repair, limit)
	p.each(p.shrink, limit)
	p.each(p.drain, limit)
	if p.anyDisposable && !p.evacuating { // moves onto nodes that stay need the slots more
		p.each(p.consolidate, limit)
	}

	// A disposable node may stop at any time, and cannot wait for long copies to free their slots.
	if p.anyDisposable {
		limit -= limit / 2
	}

	if !policy.balance {
		return p.plan
	}

	// Other moves than relief would take bandwidth from an evacuation, and slots from its next moves.
	if p.relieve(full, limit) && !p.evacuating {
		p.each(p.protect, limit)
	}
	if p.relieve(nearlyFull, limit) && !p.evacuating {
		for p.hasSlot(limit) && p.balance() {
		}
	}
	return p.plan
}

// each applies a step of planning to every partition.
func (p *planner) each(step func(pp *planPartition, limit int), limit int) {
	for i := range p.parts {
		step(&p.parts[i], limit)
	}
}

// hasSlot reports whether fewer than limit moves are planned or in progress. A pair makes two copies,
// and counts twice.
func (p *planner) hasSlot(limit int) bool { return len(p.plan.Moves)+p.inProgress+p.pairCount < limit }

// mayStart reports whether a move of pp can begin and make progress. Without a
// quorum it would only occupy one of the limited slots.
func (p *planner) mayStart(pp *planPartition, limit int) bool {
	return !pp.busy && p.hasSlot(limit) && p.hasQuorum(pp, -1)
}

// hasQuorum reports whether most replicas, except the one at index ignore, are on live nodes.
func (p *planner) hasQuorum(pp *planPartition, ignore int) bool {
	margin := 0
	for i, a := range pp.places {
		switch {
		case i == ignore:
		case p.byID[a.Node].dead:
			margin--
		default:
			margin++
		}
	}
	return margin > 0
}

// HasMajority reports whether most replicas of a partition of t are on live nodes.
func HasMajority(members []metastore.Member, t metastore.Topic, partition uint32) bool {
	p := newPlanner(members, []metastore.Topic{t})
	return p.hasQuorum(&p.parts[partition], -1)
}

// crowding counts the replicas in n's zone, except the one on the node leaving.
func (p *planner) crowding(pp *planPartition, n, leaving *planNode) (count int) {
	if n.zone == "" {
		return 0
	}
	for _, a := range pp.places {
		if a.Node != leaving.id && p.byID[a.Node].zone == n.zone {
			count++
		}
	}
	return count
}

// hasSurplus reports whether pp has more replicas than its topic needs.
func (p *planner) hasSurplus(pp *planPartition) bool {
	want := p.wanted(pp)
	return want > 0 && len(pp.places) > want
}

// shrink plans the removal of one replica from a partition with a surplus.
func (p *planner) shrink(pp *planPartition, limit int) {
	if !p.hasSurplus(pp) || !p.mayStart(pp, limit) {
		return
	}

	worst := 0
	for place := range pp.places {
		if slices.Compare(p.removalRank(pp, place), p.removalRank(pp, worst)) > 0 {
			worst = place
		}
	}
	p.remove(pp, worst, ForShrink)
}

// removalRank orders replicas for removal: dead, draining, not needed for a majority on fixed nodes, in
// a crowded zone, on probation, not the preferred leader, on the most loaded node.
func (p *planner) removalRank(pp *planPartition, place int) []int {
	n := p.byID[pp.places[place].Node]
	return []int{n.departureRank(), -p.exposure(pp, n, nil), p.crowding(pp, n, n), n.risk(), min(place, 1), n.holds}
}

// remove plans a move that only removes the replica at place.
func (p *planner) remove(pp *planPartition, place int, why PlanReason) {
	from := pp.places[place]
	p.plan.Moves = append(p.plan.Moves, PlannedMove{
		MoveRequest: metastore.MoveRequest{
			Incarnation: pp.topic.Incarnation,
			Partition:   pp.part.Index,
			Generation:  pp.part.Generation,
			Remove:      from.Replica,
		},
		Topic:  pp.topic.Name,
		From:   from.Node,
		Reason: why,
	})

	p.count(pp, from.Node, place, -1)
	pp.places = slices.Delete(pp.places, place, place+1)
	pp.busy = true
	p.evacuating = p.evacuating || p.byID[from.Node].departs()
	if place == 0 {
		p.byID[pp.places[0].Node].countLeader(pp, +1)
	}
}
