package planner

import (
	"slices"

	"github.com/stelelog/stele/metastore"
)

// A pair is a move that takes a partition from one replica to three, so that it never has two voters. See
// pair.go in package move.

const (
	// A small log takes a few round trips to copy, and hardly any bandwidth. While all moves are pairs of
	// such logs, smallPairs of them may run at once. Together they copy at most 16 MiB.
	smallLog   = 64 << 10
	smallPairs = 128
)

// waits reports whether the move of pp has one destination, and waits for another.
func (pp *planPartition) waits() bool { return pp.part.Target != nil && pp.part.Target.Waits }

// isSmall reports whether the log of pp is known to be small. A disk that cannot tell its space lists no logs.
func (p *planner) isSmall(pp *planPartition) bool {
	return pp.bytes <= smallLog && p.byID[pp.places[0].Node].disk != nil
}

// noteLargeMoves records whether a move other than a small pair is in progress.
func (p *planner) noteLargeMoves() {
	for i := range p.parts {
		pp := &p.parts[i]
		if move := pp.part.Target; runs(move) && (move.Second.Replica == 0 || !p.isSmall(pp)) {
			p.anyLarge = true
		}
	}
}

// pair plans a pair for pp if it has one replica, is to have three or more, and two nodes can take them.
// It reports whether pp needs no other move.
func (p *planner) pair(pp *planPartition, limit int) bool {
	free := !pp.busy || (pp.waits() && pp.topic.State.Kept())
	if !p.pairs || !free || len(pp.part.Replicas) != 1 || p.wanted(pp) < minCluster {
		return false
	}

	// A source that drains gives up its replica soonest through ordinary moves.
	if p.byID[pp.places[0].Node].departs() || (pp.waits() && !p.byID[pp.places[1].Node].open) {
		return false
	}

	// Behind a large copy, a small one could wait so long for its turn that it would count as stuck.
	onlySmall := p.isSmall(pp) && !p.anyLarge && len(p.plan.Moves)+p.inProgress == p.pairCount
	if !p.hasSlot(limit) && (!onlySmall || p.pairCount >= smallPairs) {
		return true
	}

	after := *pp
	after.places = slices.Clone(pp.places)
	for len(after.places) < minCluster {
		to := p.destination(&after, nil)
		if to == nil {
			return false
		}
		after.places = append(after.places, metastore.Assignment{Node: to.id})
	}

	p.plan.Moves = append(p.plan.Moves, PlannedMove{
		MoveRequest: metastore.MoveRequest{
			Incarnation: pp.topic.Incarnation,
			Partition:   pp.part.Index,
			Generation:  pp.part.Generation,
			To:          after.places[1].Node,
		},
		Topic:  pp.topic.Name,
		Reason: ForRepair,
		second: after.places[2].Node,
	})

	for _, a := range after.places[len(pp.places):] {
		p.place(pp, a.Node)
	}
	p.pairCount++
	p.anyLarge = p.anyLarge || !p.isSmall(pp)
	return true
}
