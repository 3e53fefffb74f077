package planner

import (
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/raftlog"
)

// Relief normally keeps a partition's spread over zones. But a replica that has fallen behind on a
// full disk no longer helps its partition to commit, and it halts every rollout. It may therefore move
// to a zone that already has a replica. The step protect brings it back once its zone has room.

// A replicaOn names the replica of a partition on a node.
type replicaOn struct {
	group raftlog.GroupID
	node  raftlog.NodeID
}

// leaderReports holds what the leaders of partitions reported at one time.
type leaderReports map[raftlog.GroupID]status.Leader

// fallenBehind returns the replicas that still lack entries which they lacked at the earlier reports.
// One report would not do, because any follower of a busy partition lacks the newest entries.
func fallenBehind(earlier, later leaderReports) map[replicaOn]bool {
	behind := map[replicaOn]bool{}
	for group, leader := range later {
		for node, match := range leader.Behind {
			if _, lagged := earlier[group].Behind[node]; lagged && match < earlier[group].Last {
				behind[replicaOn{group, node}] = true
			}
		}
	}
	return behind
}

// mayCrossZones replaces mayRelieve for a node whose replicas have nowhere else to go.
func (p *planner) mayCrossZones(pp *planPartition, from, to *planNode) bool {
	leftBehind := from.markedFull() && p.behind[replicaOn{pp.part.Group, from.id}]
	if !leftBehind || !to.hasRoom(pp) || !p.isFree(pp) {
		return false
	}

	// A node that has just joined may turn out to have room in the right zone.
	awaited := func(n *planNode) bool { return n.zoneDue || (n.unmeasured && !p.crowdsZone(pp, from, n)) }
	if p.bestNode(pp, from, awaited) != nil {
		return false
	}

	// The destination can take only one replica of pp, and one from a full disk in its own zone comes first.
	needsIt := func(n *planNode) bool { return n.zone == to.zone && n.pressure() == full }
	if slices.ContainsFunc(p.nodesAfter(pp, from, nil), needsIt) {
		return false
	}

	// At most one replica of a partition is out of place.
	return !slices.ContainsFunc(p.nodes, func(n *planNode) bool { return p.wouldSpread(pp, n) })
}

// wouldSpread reports whether moving some replica of pp to a node would spread pp more evenly over
// zones, at no cost to its majority on fixed nodes.
func (p *planner) wouldSpread(pp *planPartition, to *planNode) bool {
	if pp.on(to.id) >= 0 {
		return false
	}
	for _, a := range pp.places {
		from := p.byID[a.Node]
		if p.crowding(pp, to, from) < p.crowding(pp, from, from) && p.exposure(pp, from, to) <= p.exposure(pp, nil, nil) {
			return true
		}
	}
	return false
}

// checkZones returns an error if only a lack of room keeps partitions from spreading over zones after
// run. The error says how much space to add.
func (p *planner) checkZones(policy planPolicy) error {
	if !policy.balance || !cramped(policy.disks) {
		return nil
	}

	var first *planPartition
	var node *planNode // one that could take a replica of first
	var count int
	var bytes int64 // of the partitions that wait for the zone of that node

	for i := range p.parts {
		pp := &p.parts[i]
		n := p.lacksRoomToSpread(pp)
		if n == nil {
			continue
		}

		if first == nil {
			first = pp
			node = n
		}
		count++
		if n.zone == node.zone {
			bytes += pp.bytes
		}
	}
	if first == nil {
		return nil
	}

	capacity := capacityFor(node.disk, node.bytes+bytes)
	growth := capacity - node.disk.Capacity
	newDisk := capacity + node.disk.Reserve
	return fmt.Errorf("%d partition(s) wait for room, such as %s/%d: "+
		"add %s to %s, or add a node in its zone that has %s free once it has started",
		count, first.topic.Name, first.part.Index, inMiB(growth), node.name, inMiB(newDisk))
}

// lacksRoomToSpread returns a node that would spread pp over zones, if no such node has room, or nil.
func (p *planner) lacksRoomToSpread(pp *planPartition) (found *planNode) {
	if pp.unmeasured || !pp.topic.State.Kept() {
		return nil
	}

	for _, n := range p.nodes {
		if !n.gives || !p.wouldSpread(pp, n) {
			continue
		}
		if n.disk == nil || n.hasRoom(pp) {
			return nil
		}
		found = n
	}
	return found
}
