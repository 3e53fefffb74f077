package topic

import (
	"slices"

	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// planPolicy selects the optional parts of a plan.
type planPolicy struct {
	shrink  bool                   // remove surplus replicas
	balance bool                   // spread replicas over zones and nodes
	lost    []raftlog.NodeID       // dead nodes whose replicas are rebuilt
	stuck   map[raftlog.NodeID]int // recent moves that got stuck, by destination
}

// run plans up to limit moves, the most urgent first.
func (p *planner) run(limit int, policy planPolicy) Plan {
	p.stuck = policy.stuck
	for _, id := range policy.lost {
		p.node(id).lost = true
	}

	for _, pp := range p.urgent() {
		p.repair(pp, limit)
		if policy.shrink {
			p.shrink(pp, limit)
		}
		p.evacuate(pp, limit)
	}

	p.each(p.repair, limit)
	if policy.shrink {
		p.each(p.shrink, limit)
	}
	p.each(p.drain, limit)

	// A disposable node may stop at any time, and cannot wait for long copies to free their slots.
	if slices.ContainsFunc(p.nodes, func(n *planNode) bool { return n.disposable }) {
		limit -= limit / 2
	}

	// Balancing would take bandwidth from an evacuation, and slots from its next moves.
	if policy.balance && !p.evacuating {
		p.each(p.spread, limit)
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

// hasSlot reports whether fewer than limit moves are planned or in progress.
func (p *planner) hasSlot(limit int) bool { return len(p.plan.Moves)+p.inProgress < limit }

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

// removalRank orders replicas for removal: dead, draining, in a crowded zone, not the preferred
// leader, on the most loaded node.
func (p *planner) removalRank(pp *planPartition, place int) []int {
	n := p.byID[pp.places[place].Node]
	return []int{n.departureRank(), p.crowding(pp, n, n), min(place, 1), n.holds}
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

	p.count(pp.topic, from.Node, place, -1)
	pp.places = slices.Delete(pp.places, place, place+1)
	pp.busy = true
	p.evacuating = p.evacuating || p.byID[from.Node].departs()
	if place == 0 {
		p.byID[pp.places[0].Node].leads++
	}
}

// spread plans moves from crowded zones to less crowded ones. Each lowers the number
// of replica pairs that share a zone, and balance never raises it, so planning ends.
func (p *planner) spread(pp *planPartition, limit int) {
	for place, a := range slices.Backward(pp.places) {
		from := p.byID[a.Node]
		crowding := p.crowding(pp, from, from)
		if crowding == 0 || !from.open || !p.mayStart(pp, limit) || p.losesDisk(pp) {
			continue
		}
		if to := p.destination(pp, from); to != nil && p.crowding(pp, to, from) < crowding {
			p.move(pp, place, to.id, ForBalance)
		}
	}
}

// planMemo lets the planner skip topics that needed no move and have not changed.
// Apart from load balance, whether a partition needs a move depends only on its
// topic, the members and the policy.
type planMemo struct {
	cursor  metastore.TopicCursor
	settled bool // the last plan was empty, with no move in progress
	members []metastore.Member
	policy  planPolicy
}

// planned returns the moves to start now.
func (s *moveScheduler) planned(memo *planMemo) []PlannedMove {
	meta := s.cfg.Meta
	changes, _ := meta.TopicChanges(&memo.cursor)
	members := s.members()
	policy := planPolicy{shrink: meta.ClusterVersion() >= since.Resizing, balance: !s.cfg.NoBalance}
	policy.lost, _ = s.lostNodes(members)
	policy.stuck = s.mover.StuckMoves()

	if memo.holdsFor(members, policy) && needNoMoves(changes, members, policy) && (!policy.balance || s.balanced(members)) {
		return nil
	}

	p := newPlanner(members, meta.Topics())
	moves := p.run(metastore.MaxMoves, policy).Moves
	memo.settled = len(moves)+p.inProgress == 0
	memo.members = members
	memo.policy = policy
	return moves
}

// members returns the members, with every learner marked as an observer: neither has a vote that
// could keep it from leaving.
func (s *moveScheduler) members() []metastore.Member {
	learners := s.cfg.Meta.GroupStatus().Conf.Learners
	members := slices.Clone(s.cfg.Meta.Members())
	for i := range members {
		if slices.Contains(learners, members[i].Replica) {
			members[i].Liveness.Observer = true
		}
	}
	return members
}

// holdsFor reports whether the last plan was settled, and made for the same members and policy.
func (memo *planMemo) holdsFor(members []metastore.Member, policy planPolicy) bool {
	return memo.settled && memo.policy.shrink == policy.shrink && slices.Equal(memo.policy.lost, policy.lost) &&
		slices.EqualFunc(memo.members, members, func(a, b metastore.Member) bool {
			a.Liveness.Stamp = b.Liveness.Stamp // ignore heartbeats
			return a == b
		})
}

// needNoMoves reports whether the changed topics need no move, except for load balance.
func needNoMoves(changes []metastore.TopicChange, members []metastore.Member, policy planPolicy) bool {
	var topics []metastore.Topic
	for _, c := range changes {
		if c.New != nil {
			topics = append(topics, *c.New)
		}
	}

	p := newPlanner(members, topics)
	if policy.balance {
		p.each(p.spread, metastore.MaxMoves)
	}
	policy.balance = false
	return len(p.run(metastore.MaxMoves, policy).Moves)+p.inProgress == 0
}

// balanced reports whether the members that accept replicas differ by at most one.
func (s *moveScheduler) balanced(members []metastore.Member) bool {
	var loads []uint64
	for _, member := range members {
		if !member.Liveness.TakesReplicas() {
			continue
		}
		replicas, _, err := s.cfg.Meta.Load(member.Node)
		if err != nil {
			return false
		}
		loads = append(loads, replicas)
	}

	return len(loads) == 0 || slices.Max(loads)-slices.Min(loads) < 2
}
