package planner

import (
	"cmp"
	"slices"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

const (
	// maxLeaderShifts bounds the work of one plan, so that an urgent move does not wait long for the next.
	maxLeaderShifts = 32
	// topicLeaderGap is the smallest difference between two nodes that is evened out within a topic.
	// A new topic can have a difference of two, because its placement evens out the totals.
	topicLeaderGap = 3
)

// leaderChange gives a partition another preferred leader.
type leaderChange struct {
	topic  *metastore.Topic
	part   *metastore.Partition
	leader raftlog.ReplicaID
}

// balanceLeaders evens out the preferred leaders of the nodes that accept replicas, without moving
// any. Each topic comes first, for even totals could leave one node with all leaders of the only busy
// topic. Evening out the totals then makes no topic less even, so planning ends.
func (p *planner) balanceLeaders() (changes []leaderChange) {
	total := func(n *planNode) int { return n.leads }
	keepsTopicEven := func(t raftlog.Incarnation, from, to *planNode) bool { return from.leadsTopic[t] > to.leadsTopic[t] }

	shifts := p.balanceTopicLeaders()
	for shifts < maxLeaderShifts && p.shiftLeader(p.parts, leaderGoal{total, 2, keepsTopicEven}) {
		shifts++
	}

	for _, pp := range p.parts {
		if !pp.busy && len(pp.places) > 0 && pp.places[0] != pp.part.Replicas[0] {
			changes = append(changes, leaderChange{pp.topic, pp.part, pp.places[0].Replica})
		}
	}
	return changes
}

// balanceTopicLeaders evens out the preferred leaders within each topic, and returns the number of shifts.
func (p *planner) balanceTopicLeaders() (shifts int) {
	for rest := p.parts; len(rest) > 0; {
		t := rest[0].topic
		parts := rest[:len(t.Partitions)]
		rest = rest[len(parts):]

		goal := leaderGoal{load: func(n *planNode) int { return n.leadsTopic[t.Incarnation] }, gap: topicLeaderGap}
		for shifts < maxLeaderShifts && len(parts) >= goal.gap && p.shiftLeader(parts, goal) {
			shifts++
		}
	}
	return shifts
}

// leaderGoal says which leaderships shiftLeader evens out.
type leaderGoal struct {
	load   func(*planNode) int
	gap    int                                                  // the smallest difference in load to reduce
	allows func(t raftlog.Incarnation, from, to *planNode) bool // nil allows every change
}

// shiftLeader takes one leadership from a node and gives one to a node with less load, and reports
// whether it could. The two may share no partition, so it searches breadth first for a chain of
// nodes that each pass one on.
func (p *planner) shiftLeader(parts []planPartition, goal leaderGoal) bool {
	led := map[raftlog.NodeID][]*planPartition{}
	for i := range parts {
		if pp := &parts[i]; !pp.busy && p.hasQuorum(pp, -1) {
			led[pp.places[0].Node] = append(led[pp.places[0].Node], pp)
		}
	}

	sources := slices.Clone(p.nodes)
	slices.SortStableFunc(sources, func(a, b *planNode) int { return cmp.Compare(goal.load(b), goal.load(a)) })

	// takes has the partition that each visited node would take over. The searches share it: a node
	// that was of no use to one source is of none to a source with less load.
	takes := map[*planNode]*planPartition{}
	for _, source := range sources {
		if _, visited := takes[source]; visited || !source.open {
			continue
		}
		takes[source] = nil

		least := source
		for queue := []*planNode{source}; len(queue) > 0; queue = queue[1:] {
			n := queue[0]
			if goal.load(n) < goal.load(least) {
				least = n
			}
			queue = append(queue, p.visitFollowers(led[n.id], goal, takes)...)
		}
		if goal.load(source)-goal.load(least) < goal.gap {
			continue
		}

		for n := least; n != source; {
			n = p.prefer(takes[n], n)
		}
		return true
	}
	return false
}

// visitFollowers returns the nodes that could take over one of the partitions and are not in takes, and adds them.
func (p *planner) visitFollowers(parts []*planPartition, goal leaderGoal, takes map[*planNode]*planPartition) (found []*planNode) {
	for _, pp := range parts {
		from := p.byID[pp.places[0].Node]
		for _, a := range pp.places[1:] {
			to := p.byID[a.Node]
			if _, visited := takes[to]; visited || !to.open {
				continue
			}
			if goal.allows == nil || goal.allows(pp.topic.Incarnation, from, to) {
				takes[to] = pp
				found = append(found, to)
			}
		}
	}
	return found
}

// prefer makes n the preferred leader of pp, and returns the previous one.
func (p *planner) prefer(pp *planPartition, n *planNode) *planNode {
	previous := p.byID[pp.places[0].Node]
	previous.countLeader(pp, -1)
	n.countLeader(pp, +1)

	at := pp.on(n.id)
	pp.places[0], pp.places[at] = pp.places[at], pp.places[0]
	return previous
}

// countLeader adjusts the number of partitions for which n is the preferred leader.
func (n *planNode) countLeader(pp *planPartition, by int) {
	n.leads += by
	n.leadsTopic[pp.topic.Incarnation] += by
}
