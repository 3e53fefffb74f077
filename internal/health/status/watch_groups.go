package status

import (
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
)

// longestRestart is the longest time between two crashes that belong together. Kubernetes waits up to five
// minutes before it restarts a container.
const longestRestart = 7 * time.Minute

// A SlotState is what a survey says of one partition of a consumer group, besides its offset.
type SlotState struct {
	Revision uint64 // of the group
	Grant    uint64 // see Positions.Grants
	// Next is the first record that the group has not finished. Unlike its offset, it is never negative.
	Next storage.Offset
	// Limit is the offset below which the group goes on if records are removed, or 0.
	Limit storage.Offset `json:",omitempty"`
}

// needed returns the first record whose removal stops the group.
func (s SlotState) needed() storage.Offset { return max(s.Next, s.Limit) }

func (p *pass) observeGroups(active map[storage.Incarnation]*metastore.Topic) {
	for _, coordinator := range p.partitions {
		if coordinator.Report == nil {
			continue
		}
		for _, g := range coordinator.Report.Consumers {
			for _, positions := range g.Topics {
				if t := active[positions.Topic]; t != nil {
					p.observeSlots(&g, t, positions)
				}
			}
		}
	}
}

// observeSlots follows a group in the partitions of one topic.
func (p *pass) observeSlots(g *ConsumerGroup, t *metastore.Topic, positions Positions) {
	// A Kafka client that assigns itself partitions is no member, and has no interest in the others.
	hasCommitted := slices.ContainsFunc(positions.Offsets, func(o storage.Offset) bool { return o >= 0 })
	needsAll := positions.ReadsAll || !hasCommitted

	for i, offset := range positions.Offsets[:min(len(positions.Offsets), len(t.Partitions))] {
		partition := p.partitions[t.Partitions[i].Group]
		if !partition.Known() || offset >= partition.Report.End {
			continue
		}
		log := partition.Report

		// Giving up one record after another for their crashes moves the offset, but is no success.
		taker := Taker{Topic: t.Incarnation, Group: g.Name, Partition: uint32(i)}
		suspect := slices.Contains(positions.Suspect, uint32(i))
		h, continued := p.recallIf(taker, int64(offset), func(h History) bool { return suspect || h.Done == int64(offset) })

		slot := SlotState{Revision: g.Revision, Next: offset}
		if i < len(positions.Grants) {
			slot.Grant = positions.Grants[i]
		}
		// A group that has read part of a compacted topic needs the tombstones, however old they are.
		if i < len(positions.Limits) && (offset < 0 || !t.HasGaps()) {
			slot.Limit = positions.Limits[i]
		}
		if offset < 0 {
			slot.Next = log.Start
			if continued && g.Members == 0 && needsAll {
				slot.Next = h.Slot.Next
			}
		}
		if !continued {
			h.Slot = slot
		}

		h.followSlot(slot, g, log, p.now)
		p.remember(h)
		p.judgeSlot(problem.Subject{Topic: t.Name, Group: g.Name}, h, log.Start, g.Kafka)
	}
}

// followSlot accounts for the state of a partition in which a group has committed nothing since the last one.
// An owner that stays reports for itself, because only it knows of pauses, snoozes and slow handlers.
func (h *History) followSlot(slot SlotState, g *ConsumerGroup, log *Leader, now time.Time) {
	last := h.Slot
	h.Slot = slot
	if now.Sub(h.Progress.LastFailure) > longestRestart {
		h.Progress = problem.Progress{Due: h.Progress.Due}
	}

	ownerLeft := last.Grant != 0 && slot.Grant != last.Grant
	cameAndLeft := g.Members == 0 && slot.Revision != last.Revision
	hasRecords := max(slot.Next, log.Start) < log.End
	if hasRecords && (ownerLeft || cameAndLeft) {
		h.Progress.Fail(now, "each member that gets the partition leaves or dies without a commit")
	}

	// A Kafka client that commits nothing looks the same as a paused one, so only a loss counts.
	h.setDue((g.Members == 0 || g.Kafka) && slot.needed() < log.Start, now)
}

// judgeSlot lists the problem of a group in a partition whose log begins at start.
func (p *pass) judgeSlot(s problem.Subject, h History, start storage.Offset, kafka bool) {
	record := s
	record.HasRecord = true
	record.Partition = h.Taker.Partition
	record.Offset = int64(h.Slot.Next)
	p.judge(problem.Rule{Failing: problem.ConsumersCrashing, Failures: leastFailures}, record, h.Progress)

	lost := h.Progress
	if lost.Due.IsZero() {
		return
	}

	lost.Error = fmt.Sprintf("the group is at offset %d of partition %d, which now starts at %d", h.Slot.Next, h.Taker.Partition, start)
	if kafka {
		p.judge(problem.Rule{Absent: problem.KafkaNotCommitting}, record, lost)
		return
	}

	lost.Error += record.Fill("; `stele group seek -group {group} -topic {topic} -partition {partition} -to start` moves it there")
	p.judge(problem.Rule{Absent: problem.GroupLosingRecords}, s, lost)
}
