package planner

import (
	"slices"

	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/metastore"
)

// These moves let a complete partition survive more: the loss of all disposable members, or of a zone.
// Package standing ranks them among the planner's aims.

// exposure returns how many more replicas of pp must be on fixed nodes to form a majority there, once
// the replica on from is on to. Either may be nil. It is 0 if there are too few fixed nodes.
func (p *planner) exposure(pp *planPartition, from, to *planNode) int {
	missing := p.wanted(pp)/2 + 1
	if !p.anyDisposable || p.fixed < missing {
		return 0
	}

	for _, n := range p.nodesAfter(pp, from, to) {
		if n.anchors() {
			missing--
		}
	}
	return max(missing, 0)
}

// anchors reports whether n is a fixed member that keeps its replicas.
func (n *planNode) anchors() bool { return !n.disposable && !n.drains && !n.lost }

// nodesAfter returns the nodes of pp without from and with to. Either may be nil.
func (p *planner) nodesAfter(pp *planPartition, from, to *planNode) (nodes []*planNode) {
	for _, a := range pp.places {
		if n := p.byID[a.Node]; n != from {
			nodes = append(nodes, n)
		}
	}
	if to != nil {
		nodes = append(nodes, to)
	}
	return nodes
}

// survivesAnyZone reports whether replicas on the nodes keep a majority without any one zone.
func survivesAnyZone(nodes []*planNode) bool {
	return !slices.ContainsFunc(nodes, func(lost *planNode) bool {
		return !standing.Majority(nodes, func(n *planNode) bool { return n != lost && (n.zone == "" || n.zone != lost.zone) })
	})
}

// isFree reports whether pp may start a move that it does not need. A partition that is losing a
// disposable disk must stay free to replace that.
func (p *planner) isFree(pp *planPartition) bool { return p.hasQuorum(pp, -1) && !p.losesDisk(pp) }

// crowdsZone reports whether a move might put more replicas of pp in one zone.
func (p *planner) crowdsZone(pp *planPartition, from, to *planNode) bool {
	return to.zoneDue || p.crowding(pp, to, from) > p.crowding(pp, from, from)
}

// mayBalance reports whether a replica of pp may move although it need not, probation aside.
func (p *planner) mayBalance(pp *planPartition, from, to *planNode) bool {
	exposes := p.exposure(pp, from, to) > p.exposure(pp, nil, nil)
	return !to.delayed && !exposes && !p.crowdsZone(pp, from, to) && p.isFree(pp)
}

// protects reports whether a move brings pp closer to a majority on fixed nodes or, without taking it
// further from that, to an even spread over zones. No other optional move undoes either, so planning ends.
func (p *planner) protects(pp *planPartition, from, to *planNode) bool {
	if gain := p.exposure(pp, nil, nil) - p.exposure(pp, from, to); gain != 0 {
		return gain > 0
	}
	if p.crowding(pp, to, from) >= p.crowding(pp, from, from) {
		return false
	}
	if !to.standing.Probation {
		return true
	}

	// The new node may vanish, which only a certain gain is worth. One without a zone may yet announce it.
	return to.zone != "" && !survivesAnyZone(p.nodesAfter(pp, nil, nil)) && survivesAnyZone(p.nodesAfter(pp, from, to))
}

// protection returns the best move that protects pp, onto an eligible node. to is nil if there is none.
func (p *planner) protection(pp *planPartition, eligible func(*planNode) bool) (from, to *planNode) {
	exposed := p.exposure(pp, nil, nil) > 0

	var best []int
	for _, a := range slices.Backward(pp.places) { // the preferred leader last
		source := p.byID[a.Node]
		mayHelp := exposed || p.crowding(pp, source, source) > 0
		if !mayHelp || !source.gives || !p.isFree(pp) {
			continue
		}

		n := p.bestNode(pp, source, func(n *planNode) bool { return eligible(n) && n.hasRoom(pp) && p.protects(pp, source, n) })
		if n == nil {
			continue
		}

		rank := []int{p.exposure(pp, source, n), p.crowding(pp, n, source) - p.crowding(pp, source, source), -source.risk()}
		if to == nil || slices.Compare(rank, best) < 0 {
			from = source
			to = n
			best = rank
		}
	}
	return from, to
}

// risk is higher for a node that is more likely to vanish.
func (n *planNode) risk() int {
	switch {
	case n.standing.Recent:
		return 2
	case n.standing.Probation:
		return 1
	}
	return 0
}

// protect plans a move that protects pp, if there is one.
func (p *planner) protect(pp *planPartition, limit int) {
	if !p.mayStart(pp, limit) {
		return
	}
	if from, to := p.protection(pp, func(n *planNode) bool { return !n.delayed }); to != nil {
		p.move(pp, pp.on(from.id), to.id, ForBalance)
	}
}

// isBeingProtected reports whether the move of pp that is planned or in progress protects it.
func (p *planner) isBeingProtected(pp *planPartition) bool {
	before := *pp
	before.places = pp.part.Replicas

	left := slices.IndexFunc(before.places, func(a metastore.Assignment) bool { return pp.on(a.Node) < 0 })
	came := slices.IndexFunc(pp.places, func(a metastore.Assignment) bool { return before.on(a.Node) < 0 })
	return left >= 0 && came >= 0 && p.protects(&before, p.node(before.places[left].Node), p.byID[pp.places[came].Node])
}
