package planner

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/internal/text/units"
	"github.com/stelelog/stele/metastore"
)

// outlook describes what remains to do after run, for members that wait to be in sync and for the
// list of problems.
func (p *planner) outlook(policy planPolicy) *status.Outlook {
	o := &status.Outlook{}
	if policy.balance && p.anyDisposable {
		p.noteProtections(o)
		p.noteStranded(o)
	}
	p.noteLackOfRoom(o)
	return o
}

// noteProtections records whether moves that protect a partition are possible or in progress.
func (p *planner) noteProtections(o *status.Outlook) {
	for _, n := range p.nodes {
		if n.open && (n.unmeasured || n.standing.Unknown) {
			o.Pending = "the metadata leader has no report from " + n.name + " yet"
			return
		}
	}

	for i := range p.parts {
		pp := &p.parts[i]
		if !pp.topic.State.Kept() || !p.hasQuorum(pp, -1) {
			continue
		}

		if _, to := p.protection(pp, func(n *planNode) bool { return !n.delayed }); to != nil || p.isBeingProtected(pp) {
			o.Pending = fmt.Sprintf("replicas have yet to spread over zones or onto fixed nodes, as in %s/%d", pp.topic.Name, pp.part.Index)
			return
		}

		unlisted := func(n *planNode) bool { return n.delayed && !slices.Contains(o.Delayed, n.id) }
		if _, to := p.protection(pp, unlisted); to != nil {
			o.Delayed = append(o.Delayed, to.id)
		}
	}
}

// noteStranded records the partitions whose replica on a full disk can move only to a member that has yet to join.
func (p *planner) noteStranded(o *status.Outlook) {
	for i := range p.parts {
		pp := &p.parts[i]
		onFullDisk := slices.ContainsFunc(pp.places, func(a metastore.Assignment) bool { return p.byID[a.Node].markedFull() })
		if !onFullDisk || pp.busy || pp.unmeasured {
			continue
		}

		mayTakeIt := func(n *planNode) bool { return n.open && pp.on(n.id) < 0 && (n.unmeasured || n.hasRoom(pp)) }
		if !slices.ContainsFunc(p.nodes, mayTakeIt) {
			o.Stranded = append(o.Stranded, pp.part.Group)
		}
	}
}

// noteLackOfRoom records the partitions that need a copy which fits nowhere, and the space that would help.
func (p *planner) noteLackOfRoom(o *status.Outlook) {
	var first *planPartition
	var total, largest int64
	added := map[*planNode]int64{}
	free := func(n *planNode) int64 { return n.disk.Capacity - n.bytes - added[n] }

	for i := range p.parts {
		pp := &p.parts[i]
		spares := p.sparesWithoutRoom(pp)
		if len(spares) == 0 {
			continue
		}

		o.NoRoom = append(o.NoRoom, pp.part.Group)
		first = cmp.Or(first, pp)
		total += pp.bytes
		largest = max(largest, pp.bytes)
		added[slices.MaxFunc(spares, func(a, b *planNode) int { return cmp.Compare(free(a), free(b)) })] += pp.bytes
	}
	if first == nil {
		return
	}

	// The planner may divide the copies otherwise, and leave a gap of up to one copy on each disk.
	var gap int64
	if len(added) > 1 {
		gap = largest
	}

	var growth []string
	var newDisk int64
	for _, n := range p.nodes {
		if bytes, ok := added[n]; ok {
			growth = append(growth, inMiB(capacityFor(n.disk, n.bytes+bytes+gap)-n.disk.Capacity)+" to "+n.name)
			newDisk = max(newDisk, capacityFor(n.disk, total)+n.disk.Reserve)
		}
	}
	o.Space = fmt.Sprintf("%d partition(s) wait for a copy, such as %s/%d. Add a node that has %s free once it has started, or add %s.",
		len(o.NoRoom), first.topic.Name, first.part.Index, inMiB(newDisk), strings.Join(growth, ", "))
}

// sparesWithoutRoom returns the nodes that could take a copy that pp needs, if only room keeps all from it.
func (p *planner) sparesWithoutRoom(pp *planPartition) (spares []*planNode) {
	var from *planNode
	if sources := p.sources(pp); len(sources) > 0 && !p.hasSurplus(pp) {
		from = sources[0]
	}

	needed := from != nil || len(pp.places) < p.wanted(pp)
	if !needed || (pp.busy && !pp.waits()) || pp.unmeasured || !p.hasQuorum(pp, -1) || p.destination(pp, from) != nil {
		return nil
	}

	for _, n := range p.nodes {
		if n.isSpare(pp) && n.disk != nil {
			spares = append(spares, n)
		}
	}
	return spares
}

// inMiB formats a size, rounded up to the next MiB.
func inMiB(bytes int64) string { return units.FormatBytes((max(bytes, 0)>>20 + 1) << 20) }
