package recurring

import (
	"time"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// A Replacement tells which occurrences of a job were left by an earlier rule. The scheduler cannot skip them: it
// catches up when its node starts, before the program has declared the new rule. The zero value supersedes nothing.
type Replacement struct {
	scheduler storage.Incarnation
	since     time.Time // of the declaration in force
	keep      time.Time // the earliest occurrence that still runs
}

// ReplacementOf returns the Replacement for a job's item, given its record and its last and next occurrences.
func ReplacementOf(scheduler storage.Incarnation, item record.Record, last, next time.Time) Replacement {
	since, ok := CatchesUpSince(scheduler, item)
	if !ok {
		return Replacement{}
	}

	// One occurrence of the earlier rule still runs, so that a change of the rule does not drop the run that is due.
	// A declaration leaves an occurrence that is due as the item's next.
	keep := last
	switch {
	case !next.After(since):
		keep = next
	case last.After(since):
		keep = since
	}
	return Replacement{scheduler, since, keep}
}

// Supersedes reports whether a record is an occurrence of an earlier rule that is to be skipped.
func (r Replacement) Supersedes(occurrence record.Record) bool {
	// The time alone does not suffice, because the rule may have been replaced while the clocks were ahead.
	since, ok := CatchesUpSince(r.scheduler, occurrence)
	return ok && !since.Equal(r.since) && occurrence.Timestamp.Before(r.keep)
}
