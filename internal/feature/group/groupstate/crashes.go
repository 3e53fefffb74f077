package groupstate

import "github.com/stelelog/stele/internal/codec"

// A consumer that a record kills cannot report that. It therefore marks a partition as busy beforehand. If the
// partition changes hands while it is busy, that counts as a crash. Any move of its position clears both.
//
// The first SuspectCrashes show only that something after the position may be the cause. From then on,
// consumers mark and handle one record at a time, so each further crash is that of the record at the position.

// SuspectCrashes is the number of crashes without progress after which consumers look for their cause.
const SuspectCrashes = 2

// maxCrashes exceeds SuspectCrashes by more than any limit of attempts.
const maxCrashes = 1 << 20

// A Mark says what the owner of a partition is doing at its position. The values are on disk.
type Mark uint8

// The marks.
const (
	MarkBegin   Mark = 1 // it begins to handle records; busy, unless the partition is already suspect
	MarkAttempt Mark = 2 // it handles only the next record; busy and suspect
	MarkIdle    Mark = 3 // its handlers have returned
	MarkSuspect Mark = 4 // it has given up the previous record for its crashes; suspect, and not busy
)

// mark commits the position in r, and then marks the partition. It returns the number of crashes there.
func (s *State) mark(r Request) Response {
	if fenced := s.commit(r); len(fenced) > 0 {
		return Response{Fenced: fenced}
	}

	c := r.Commits[0]
	slot := &s.groups[r.Group].Topic(c.Partition.Incarnation).Slots[c.Partition.Index]
	if c.Position.Before(slot.Position) {
		return Response{} // a late request
	}

	if r.Mark == MarkAttempt || r.Mark == MarkSuspect {
		slot.Crashes = max(slot.Crashes, SuspectCrashes)
	}
	slot.Busy = r.Mark == MarkAttempt || (r.Mark == MarkBegin && slot.Crashes < SuspectCrashes)
	return Response{Crashes: slot.Crashes}
}

// slotsOf returns the slots of groups, in the order of their encoding.
func slotsOf(groups []*Group) (all []*Slot) {
	for _, g := range groups {
		for _, t := range g.Topics {
			for i := range t.Slots {
				all = append(all, &t.Slots[i])
			}
		}
	}
	return all
}

func appendMarks(b []byte, groups []*Group) []byte {
	for i, slot := range slotsOf(groups) {
		if slot.Busy || slot.Crashes > 0 {
			b = codec.AppendBool(codec.AppendUvarints(b, uint64(i), uint64(slot.Crashes)), slot.Busy)
		}
	}
	return b
}

func readMarks(d *codec.Decoder, groups []*Group) {
	slots := slotsOf(groups)
	for next := uint64(0); d.Len() > 0 && !d.Failed(); {
		i := d.Uvarint()
		crashes := uint32(d.UvarintMax(maxCrashes))
		busy := d.Bool()
		if i < next || i >= uint64(len(slots)) || (crashes == 0 && !busy) {
			d.Failf("invalid mark of slot %d", i)
			return
		}

		slots[i].Crashes = crashes
		slots[i].Busy = busy
		next = i + 1
	}
}
