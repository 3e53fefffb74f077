package queuestate

import (
	"cmp"
	"slices"

	"github.com/stelelog/stele/storage"
)

// A Stage selects a queue's unsettled records for List.
type Stage uint8

// The stages.
const (
	StageReady Stage = iota // including those that were never delivered
	StageLeased
	StageDelayed // without those on disk
	StageFailed
)

// An Entry describes an unsettled record. Due is 0 unless it is leased or delayed.
type Entry struct {
	Task
	Cause string
}

// List returns up to limit records of a stage, by offset, from an offset on. The partition has the
// records from start to end.
func (q *Queue) List(stage Stage, from, start, end storage.Offset, limit int) (all []Entry) {
	for _, r := range q.records {
		e := Entry{Task: Task{Slot{r.due, r.offset}, r.attempts, r.body}}
		switch {
		case r.offset < from:
		case stage == StageReady && r.status == ready:
			e.Due = 0
			all = append(all, e)
		case stage == StageLeased && r.status == leased, stage == StageDelayed && (r.status == delayed || r.status == parking):
			all = append(all, e)
		}
	}

	// The records that were never delivered have no entries in the state.
	for o := max(q.next, from, start); stage == StageReady && o < end && len(all) < limit; o++ {
		if !q.hasTombstone(o) {
			all = append(all, Entry{Task: Task{Slot: Slot{Offset: o}}})
		}
	}

	for _, f := range q.Failed {
		if stage == StageFailed && f.Offset >= from {
			all = append(all, Entry{Task{Slot{Offset: f.Offset}, f.Attempts, f.Body}, f.Cause})
		}
	}

	slices.SortFunc(all, func(a, b Entry) int { return cmp.Compare(a.Offset, b.Offset) })
	return all[:min(len(all), limit)]
}
