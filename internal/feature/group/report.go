package group

import (
	"time"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/storage"
)

// maxReported bounds the offsets in one coordinator's report.
const maxReported = 50_000

// Report implements status.Reporter.
func (c *coordinator) Report(l *status.Leader) {
	room := maxReported
	c.view(func(s *groupstate.State) {
		c.mu.Lock()
		defer c.mu.Unlock()

		l.GroupsCrowded = s.Crowded()

		// Groups with members come first, or abandoned ones could leave no room for their offsets.
		for _, withMembers := range []bool{true, false} {
			for g := range s.Groups() {
				if (len(g.Members) > 0) == withMembers {
					group := reportOf(g, &room)
					if began, ok := c.vacant[g.Revision]; ok {
						group.Unused = time.Since(began)
					}
					l.Consumers = append(l.Consumers, group)
				}
			}
		}
	})
}

// reportOf describes g, and subtracts its offsets from room. It leaves them out once room is negative.
func reportOf(g *groupstate.Group, room *int) status.ConsumerGroup {
	group := status.ConsumerGroup{Name: g.Name, Members: len(g.Members), Revision: uint64(g.Revision)}
	group.Kafka = g.Roster != nil && len(g.Members) > 0
	for _, t := range g.Topics {
		if g.Unlisted(t.Incarnation) {
			continue
		}

		positions := status.Positions{Topic: t.Incarnation, ReadsAll: g.ReadsAll(&t)}
		*room -= len(t.Slots)
		for _, slot := range t.Slots {
			group.Rebalancing = group.Rebalancing || slot.Owner != slot.Target

			offset := slot.Position.Offset
			if positions.ReadsAll && slot.Position == ext.OldestUpTo(0) { // as in an added partition
				offset = 0
			}

			if *room >= 0 {
				positions.Offsets = append(positions.Offsets, offset)
				positions.Grants = append(positions.Grants, uint64(slot.Grant))
			}
			if *room >= 0 && slot.Crashes >= groupstate.SuspectCrashes {
				positions.Suspect = append(positions.Suspect, slot.Index)
			}
		}

		if *room >= 0 && positions.ReadsAll { // a Kafka client knows no limit
			positions.Limits = limitsOf(t.Slots)
		}
		group.Topics = append(group.Topics, positions)
	}
	return group
}

// limitsOf returns status.Positions.Limits.
func limitsOf(slots []groupstate.Slot) (limits []storage.Offset) {
	for i, slot := range slots {
		if at, limit := splitLimit(slot.Position); limit > max(at.Offset, 0) {
			limits = append(limits, make([]storage.Offset, i-len(limits))...)
			limits = append(limits, limit)
		}
	}
	return limits
}
