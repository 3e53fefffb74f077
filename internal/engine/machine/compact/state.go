// Package compact removes superseded records from a partition.
//
// Segments are never rewritten, because audit, repair and moves rely on their
// being equal on all replicas. Instead the leader copies the surviving records
// forward in a pass of replicated commands:
//
//	Begin    starts a segment; the partition's end becomes the pass's cut
//	Keep     carries the next survivors below the cut, with their offsets and stamps
//	Finish   makes the Keep entries the source of reads below the cut, and removes
//	         the segments before Begin
//
// Appends continue in between. Nothing changes for readers before Finish, and a
// new leader resumes a pass at its last Keep.
//
// A pass removes a record only if a later one with the same key lies below the
// pass's clean point, or if it is a tombstone below the horizon. The horizon never
// exceeds the previous clean point, so a tombstone outlives the records it deletes.
// The last record below the cut always survives, so a read below the end of a
// partition always finds a record.
//
// Retention only raises the partition's start, and the next pass leaves out what lies below. Once
// the start has passed all survivors, Drop removes the state, and the log can be trimmed again.
// That is also how compaction ends after it is turned off for a topic.
package compact

import (
	"errors"
	"slices"
	"sort"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

const (
	// maxExtents keeps the offset indexes of the current and the pending pass within ext.MaxState.
	maxExtents = 400_000
	maxCohorts = 64
)

var (
	// ErrStale refuses a command that does not continue the current state.
	ErrStale = raftlog.Retry(errors.New("topic: the compaction state has changed"))

	errIndexFull = raftlog.Refused(errors.New("topic: the partition is too large to compact"))
)

// An Extent names the log entry that holds the records kept by compaction, for the offsets from the
// end of the previous extent to End.
type Extent struct {
	End   storage.Offset
	Entry storage.Index // of the Keep command
}

// A Generation is the output of one compaction pass. Copies share Extents, which is only appended
// to.
type Generation struct {
	Begin storage.Index // entry that began the pass; 0 if there is none
	Cut   storage.Offset
	Origin
	Extents    []Extent
	CleanBytes int64          // size of the extents that start below Clean
	Tombstones storage.Offset // offset after the last tombstone that no earlier pass covered, or 0
}

// Covered returns the offset up to which the pass has copied the records that it keeps.
func (g *Generation) Covered() storage.Offset {
	if len(g.Extents) == 0 {
		return 0
	}
	return g.Extents[len(g.Extents)-1].End
}

// Find returns the log entry that has the first kept record at or after an offset, which must be
// below Covered.
func (g *Generation) Find(at storage.Offset) storage.Index {
	return g.Extents[sort.Search(len(g.Extents), func(i int) bool { return g.Extents[i].End > at })].Entry
}

// A Cohort records that by the time Stamp (Unix ms), the records deleted by the tombstones
// below End had been removed.
type Cohort struct {
	End   storage.Offset
	Stamp int64
}

// State is a partition's compaction state. It implements [ext.Machine]. A shallow
// copy is a snapshot that may be read concurrently.
type State struct {
	Revision storage.Index // last accepted Begin or Finish
	Current  Generation    // the last finished pass; serves reads below Current.Cut
	Pending  Generation    // being written
	Finished int64         // when Current was finished, Unix ms
	Cohorts  []Cohort      // by rising End, all above Current.Horizon
}

// Apply executes a command. The result of a Finish is the new [storage.LogStart].
func (s *State) Apply(e ext.Entry, command []byte) (any, error) {
	c, err := DecodeCommand(command)
	switch {
	case err != nil:
		return nil, err
	case c.Op == OpDrop: // the partition itself handles Drop, by removing the state
		return nil, ErrStale
	case c.Revision != s.Revision, c.Op != OpBegin && s.Pending.Begin == 0:
		return nil, ErrStale
	case c.Op == OpBegin:
		return nil, s.begin(e, c)
	case c.Op == OpKeep:
		return nil, s.keep(e, c)
	}
	return s.finish(e, c)
}

func (s *State) begin(e ext.Entry, c Command) error {
	// Above Clean, the records that a tombstone deletes may still exist, and would come back without it.
	if c.Horizon < s.Current.Horizon || c.Horizon > s.Current.Clean || c.Horizon >= e.Next {
		return ErrStale
	}
	s.Revision = e.Index
	s.Pending = Generation{Begin: e.Index, Cut: e.Next, Origin: Origin{Clean: s.Current.Clean, Horizon: c.Horizon}}
	return nil
}

func (s *State) keep(e ext.Entry, c Command) error {
	p := &s.Pending
	switch {
	case c.From != p.Covered() || c.To <= c.From || c.To > p.Cut:
		return ErrStale
	case c.Clean < p.Clean || c.Clean > p.Cut || (c.From > 0 && c.Clean != p.Clean):
		return ErrStale // the first Keep sets Clean, and later ones must match it
	case c.Tombstones > c.Clean || (c.Tombstones != 0 && c.Tombstones <= s.Current.Clean):
		return ErrStale
	case len(p.Extents) >= maxExtents:
		return errIndexFull
	}

	p.Clean = c.Clean
	p.Tombstones = max(p.Tombstones, c.Tombstones)
	p.Extents = append(p.Extents, Extent{c.To, e.Index})
	if c.From < c.Clean {
		p.CleanBytes += int64(len(c.Batches))
	}
	return nil
}

func (s *State) finish(e ext.Entry, c Command) (any, error) {
	p := s.Pending

	// Finishing removes the old segments, so everything below the cut must have been copied.
	if p.Covered() != p.Cut || c.To != p.Cut || c.Term == 0 || c.Term > e.Term {
		return nil, ErrStale
	}

	cohorts := slices.DeleteFunc(slices.Clone(s.Cohorts), func(c Cohort) bool { return c.End <= p.Horizon })
	if p.Tombstones > 0 {
		cohorts = thin(append(cohorts, Cohort{p.Tombstones, e.Stamp}))
	}

	*s = State{Revision: e.Index, Current: p, Finished: e.Stamp, Cohorts: cohorts}
	return storage.LogStart{Index: p.Begin - 1, Term: c.Term, Offset: p.Cut}, nil
}

// thin limits the groups of tombstones (cohorts) to maxCohorts. It merges one into the next,
// choosing the one for which that delays the removal of tombstones least.
func thin(cohorts []Cohort) []Cohort {
	if len(cohorts) <= maxCohorts {
		return cohorts
	}
	span := func(i int) int64 { return cohorts[i+1].Stamp - cohorts[i-1].Stamp }
	least := 1
	for i := 2; i < len(cohorts)-1; i++ {
		if span(i) < span(least) {
			least = i
		}
	}
	return slices.Delete(cohorts, least, least+1)
}

// Holds implements [ext.Machine].
func (s *State) Holds() []ext.Hold { return nil }
