package planner

import (
	"cmp"
	"slices"

	"github.com/stelelog/stele/internal/engine/upkeep/move"
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/raftlog"
)

// pressure is how full a disk is. A node gives up replicas from nearlyFull on, and balancing leaves
// its destination roomy. The level in between keeps replicas from moving back and forth.
type pressure int

const (
	roomy      pressure = iota
	filling             // logs take over 70% of the space that they can have
	nearlyFull          // over 80%; this includes every disk that is reported as running out
	full                // over 95%; this includes every disk that is below its reserve
)

// pressureOf returns the pressure on a disk with that many bytes of logs. An unknown disk is roomy.
func pressureOf(d *move.Disk, bytes int64) pressure {
	if d == nil {
		return roomy
	}

	switch free := d.Capacity - bytes; {
	case free < margin(d):
		return full
	case free < max(d.Capacity/5, d.Reserve/2):
		return nearlyFull
	case free < max(d.Capacity/10*3, d.Reserve/4*3):
		return filling
	}
	return roomy
}

// margin returns the bytes by which the free space of a disk may fluctuate. It is 0 for an unknown disk.
func margin(d *move.Disk) int64 {
	if d == nil {
		return 0
	}
	return max(d.Capacity/20, d.Reserve/8)
}

// headroom returns the bytes that a copy must leave free, so that the disk still takes writes.
func headroom(d *move.Disk) int64 { return 2 * margin(d) }

// capacityFor returns the capacity at which a disk like d has headroom with that many bytes of logs.
func capacityFor(d *move.Disk, bytes int64) int64 { return bytes + max(bytes/9, d.Reserve/4) }

// hasRoom reports whether n would still have headroom with a replica of pp.
func (n *planNode) hasRoom(pp *planPartition) bool { return n.keepsFree(pp, headroom(n.disk)) }

// keepsFree reports whether n is known to have that many bytes left with a replica of pp. A node whose
// file system cannot tell always has.
func (n *planNode) keepsFree(pp *planPartition, bytes int64) bool {
	if n.unmeasured || pp.unmeasured {
		return false
	}
	return n.disk == nil || n.disk.Capacity-n.bytes-pp.bytes >= bytes
}

// cramped reports whether disk space may affect a plan: with one more replica, some disk would not be roomy.
func cramped(disks map[raftlog.NodeID]*move.Disk) bool {
	var largest int64
	used := map[*move.Disk]int64{}
	for _, d := range disks {
		if d == nil {
			continue
		}
		for _, bytes := range d.Logs {
			largest = max(largest, bytes)
			used[d] += bytes
		}
	}

	for _, d := range disks {
		if pressureOf(d, used[d]+largest) > roomy {
			return true
		}
	}
	return false
}

// noteDisks works out the size of each partition, and what the nodes hold after the moves in progress.
func (p *planner) noteDisks(disks map[raftlog.NodeID]*move.Disk) {
	if disks == nil {
		return
	}
	for _, n := range p.nodes {
		_, responded := disks[n.id]
		n.unmeasured = !responded
	}

	sizes := map[raftlog.GroupID]int64{}
	for id, d := range disks {
		if d == nil {
			continue
		}
		p.node(id).disk = d
		for group, bytes := range d.Logs {
			sizes[group] = max(sizes[group], bytes)
		}
	}

	for i := range p.parts {
		pp := &p.parts[i]
		pp.bytes = sizes[pp.part.Group]
		pp.unmeasured = true
		for _, a := range pp.places {
			n := p.byID[a.Node]
			n.bytes += n.sizeOf(pp)
			pp.unmeasured = pp.unmeasured && n.unmeasured
		}
	}
}

// sizeOf returns the bytes that a replica of pp takes on n, or would take.
func (n *planNode) sizeOf(pp *planPartition) int64 {
	if n.disk == nil {
		return pp.bytes
	}
	return cmp.Or(n.disk.Logs[pp.part.Group], pp.bytes)
}

// markedFull reports whether n has said that its disk is full. Only such a node gives replicas and takes none.
func (n *planNode) markedFull() bool { return n.gives && !n.open }

func (n *planNode) pressure() pressure { return pressureOf(n.disk, n.bytes) }

// pressureWith returns the pressure on n if it also had a replica of pp.
func (n *planNode) pressureWith(pp *planPartition) pressure {
	return pressureOf(n.disk, n.bytes+pp.bytes)
}

// relieve plans moves off the nodes under a pressure or more, and reports whether all possible ones are planned.
// Each leaves its destination under less pressure than its source was, so planning ends.
func (p *planner) relieve(from pressure, limit int) (done bool) {
	done = true
	sources := slices.Clone(p.nodes)
	for p.hasSlot(limit) {
		sources = slices.DeleteFunc(sources, func(n *planNode) bool { return !n.gives || n.pressure() < from })
		if len(sources) == 0 {
			return done
		}

		// The fullest goes first each time, so that all share in a new disk.
		slices.SortStableFunc(sources, func(a, b *planNode) int {
			return cmp.Or(cmp.Compare(b.pressure(), a.pressure()), cmp.Compare(a.disk.Capacity-a.bytes, b.disk.Capacity-b.bytes))
		})
		pp, to := p.relief(sources[0], p.mayRelieve)
		if pp == nil && sources[0].pressure() == full {
			pp, to = p.relief(sources[0], p.mayCrossZones)
		}
		if pp == nil || pp.busy {
			done = done && pp == nil
			sources = sources[1:]
			continue
		}
		p.move(pp, pp.on(sources[0].id), to.id, ForBalance)
	}
	return false
}

// relief returns the largest replica that may move to a node with room, and that node, or nil. It returns
// a busy partition if that is worth waiting for: small replicas that left in its place would come back.
func (p *planner) relief(from *planNode, may func(pp *planPartition, from, to *planNode) bool) (best *planPartition, to *planNode) {
	worth := func(pp *planPartition) int64 {
		if pp.busy {
			return from.sizeOf(pp)/2 - 1
		}
		return from.sizeOf(pp)
	}

	for i := range p.parts {
		pp := &p.parts[i]
		if pp.on(from.id) < 0 || (best != nil && worth(pp) <= worth(best)) {
			continue
		}

		// An empty replica frees nothing, but on a full disk it cannot take writes.
		helps := pp.bytes > 0 || from.pressure() == full
		stalled := pp.part.Target != nil && !runs(pp.part.Target)
		if !helps || stalled || !pp.topic.State.Kept() {
			continue
		}

		// Without the margin, two nodes at the same threshold would pass a replica back and forth.
		fits := func(n *planNode) bool {
			return pressureOf(n.disk, n.bytes+pp.bytes+margin(n.disk)) < from.pressure() && may(pp, from, n)
		}
		if n := p.bestNode(pp, from, fits); n != nil {
			best = pp
			to = n
		}
	}
	return best, to
}

// mayRelieve reports whether a replica of pp may move to make room on from.
func (p *planner) mayRelieve(pp *planPartition, from, to *planNode) bool {
	if !to.hasRoom(pp) {
		return false
	}

	// A full disk refuses writes, or is about to, which is worth the risk of a new node.
	if from.pressure() == full {
		return p.isFree(pp) && !p.crowdsZone(pp, from, to)
	}

	established := func(n *planNode) bool { return !n.standing.Recent }
	return p.mayBalance(pp, from, to) && (established(to) || standing.Majority(p.nodesAfter(pp, from, to), established))
}
