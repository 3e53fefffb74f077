package partition

import (
	"errors"
	"slices"

	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/record"
)

// State is the replicated state of a partition. It is a pure function of the log's entries and
// uses no clock or I/O. Its invariants:
//
//   - next is the number of records in entries with VerdictData, so offsets have no gaps.
//   - No entry has VerdictData after a seal, or between a retire and its restore. The log is
//     not trimmed between those two either, so a soft-deleted topic keeps its records.
//   - The append times of data entries never decrease, even across leaders, except at the
//     timeline's corrections. Offsets can therefore be searched by time.
type State struct {
	incarnation storage.Incarnation
	index       storage.Index  // of the last entry
	next        storage.Offset // offset of the next record
	closing     closing
	producers   *Producers
	timeline    timeline
	machines    machines
	term        storage.Term    // of the entry being applied; set by the caller of apply
	builders    *batch.Builders // decodes batches with message IDs; created on demand
}

// Decision is the result of applying an entry.
type Decision struct {
	Verdict  storage.Verdict
	Base     storage.Offset // first offset; for a duplicate, that of the original
	Count    uint32
	Err      error            // why it was refused
	start    storage.LogStart // the new start of the log, for a log start entry
	snapshot bool             // a snapshot must be written at this entry
	value    any              // a command's result
}

func NewState(incarnation storage.Incarnation) *State {
	return &State{incarnation: incarnation, producers: NewProducers()}
}

// Apply applies the next entry. It is deterministic for any bytes: an invalid entry is refused,
// never an error.
func (s *State) Apply(index storage.Index, kind storage.EntryKind, data []byte) Decision {
	s.index = index
	switch {
	case kind != storage.EntryNormal:
		return Decision{Verdict: storage.VerdictConfig, Base: s.next}
	case len(data) == 0:
		return Decision{Verdict: storage.VerdictEmpty, Base: s.next}
	}

	b, rest, err := batch.Read(data)
	switch {
	case err != nil:
		return s.refuse(err)
	case len(rest) != 0:
		return s.refuse(batch.Corrupt("%d bytes after the batch", len(rest)))
	case b.Incarnation() != s.incarnation:
		return s.refuse(record.ErrTopicIncarnationMismatch)
	case b.Kind() == record.KindSeal:
		s.closing.sealed = true
		return Decision{Verdict: storage.VerdictControl, Base: s.next}
	case b.Kind() == record.KindLogStart:
		return s.applyStart(b.LogStart())
	case b.Kind() == record.KindRetire, b.Kind() == record.KindRestore:
		return s.applyClosing(b)
	case b.Feature() == ext.Compaction:
		return s.applyCompaction(b)
	case b.Kind() == batch.KindCommand:
		return s.applyCommand(b)
	case b.Kind() == record.KindExpire:
		return s.applyExpire(b)
	case b.Kind() == record.KindRewind:
		return s.applyRewind(b)
	}

	if err := s.closing.refuses(); err != nil {
		return s.refuse(err)
	}
	return s.applyData(b)
}

func (s *State) applyData(b batch.Batch) Decision {
	latest := s.producers.now
	s.producers.Advance(b.Stamp())

	base, duplicate, err := s.producers.Check(b.Producer(), b.Count())
	if err != nil && b.Resumes() && s.producers.byID[b.Producer().ID] == nil {
		err = nil
	}
	switch {
	case err != nil:
		return s.refuse(err)
	case duplicate:
		// The original may have been refused for its condition. Its retry must not succeed.
		if err := b.Conflict(base); err != nil {
			return s.refuse(err)
		}
		return Decision{Verdict: storage.VerdictDuplicate, Base: base, Count: b.Count()}
	case b.Stamp() < latest:
		return s.refuse(errStampBehind)
	}

	d := Decision{Verdict: storage.VerdictData, Base: s.next, Count: b.Count()}

	// A batch that is refused below still uses up its sequence numbers, so
	// that the producer's next batch is in order.
	s.producers.Appended(b.Producer(), b.Count(), s.next)
	if err := b.Conflict(s.next); err != nil {
		return s.refuse(err)
	}
	if err := s.admitRelayed(b, &d); err != nil {
		return s.refuse(err)
	}

	plain := b.HasClauses() && s.machines.count() == 0
	if err := s.admitMessageIDs(b); err != nil {
		d = s.refuse(err)
	}
	d.snapshot = d.snapshot || (plain && s.machines.count() > 0) // a snapshot tells a restarted leader to load the state

	s.next += storage.Offset(d.Count)
	return d
}

// applyStart applies a log start. It accepts one that the local log has already passed, so that
// the result depends on the entries alone.
func (s *State) applyStart(start storage.LogStart) Decision {
	if start.Index >= s.index || start.Offset > s.next {
		return s.refuse(batch.Corrupt("log start is not before entry %d and offset %d", s.index, s.next))
	}

	// A soft-deleted topic keeps its records, in case it is undeleted.
	if err := s.closing.refuses(); err != nil && !s.closing.sealed {
		return s.refuse(err)
	}

	// The first segments may hold the only copy of the records that a pass kept.
	if s.machines[ext.Compaction] != nil {
		return s.refuse(batch.Corrupt("a compacted partition does not accept an entry that moves its log start"))
	}

	if !s.timeline.isZero() { // without expiry state, the snapshot keeps its older format
		s.timeline.advance(start.Offset)
	}
	return Decision{Verdict: storage.VerdictControl, Base: s.next, start: start}
}

func (s *State) refuse(err error) Decision {
	return Decision{Verdict: storage.VerdictRefused, Base: s.next, Err: err}
}

// errStampBehind rejects a batch that a new leader with a slow clock timestamped before it had
// applied its predecessors' entries. A retry gets a later append time.
var errStampBehind = raftlog.Retry(errors.New("topic: the batch's append time is earlier than the previous batch's"))

func (s *State) applyExpire(b batch.Batch) Decision {
	start := b.ExpireOffset()
	if start > uint64(s.next) {
		return s.refuse(batch.Corrupt("expiry offset %d is beyond the end %d", start, s.next))
	}

	// A soft-deleted topic keeps its records, in case it is undeleted.
	if err := s.closing.refuses(); err != nil && !s.closing.sealed {
		return s.refuse(err)
	}

	// Only the first expiry writes a snapshot; see readTimeline.
	d := Decision{Verdict: storage.VerdictControl, Base: s.next, snapshot: s.timeline.start == 0}

	// The leader may have proposed this before a hold was applied.
	s.timeline.advance(min(storage.Offset(start), s.HoldOffset()))
	if b.Flag() {
		d.Verdict = storage.VerdictBoundary
	}
	return d
}

func (s *State) applyRewind(b batch.Batch) Decision {
	d := Decision{Verdict: storage.VerdictControl, Base: s.next}
	from := s.producers.now
	s.producers.Rewind(b.Stamp())
	if m := s.messageIDs(); m != nil {
		m.Rewind(s.producers.now)
	}

	// Only records that are served and not yet corrected need a correction. Clip
	// makes append copy the slice, which readers share.
	if t := &s.timeline; s.producers.now < from && s.next > t.lastRun() {
		c := correction{end: s.next, from: from, to: s.producers.now, provisional: b.Flag()}
		t.corrections = append(slices.Clip(t.corrections), c)
		d.snapshot = true
	}
	return d
}

// Machine returns a feature's state, or a new initial state that is not stored.
func (s *State) Machine(id ext.ID) ext.Machine {
	if m := s.machines[id]; m != nil {
		return m
	}
	m, _ := machine.KindOf(id).Decode(nil) // no bytes are always valid
	return m
}

// applyCommand applies a feature's command. Every command gets the same verdict, so that a log can
// be checked without the features' state machines. The first command writes a snapshot, from which
// a restarted leader learns that it has state to load.
func (s *State) applyCommand(b batch.Batch) Decision {
	d := Decision{Verdict: storage.VerdictControl, Base: s.next, Err: s.closing.refuses()}
	if d.Err != nil {
		return d
	}

	id := b.Feature()
	d.snapshot = s.machines.count() == 0
	s.machines[id] = s.Machine(id)
	e := ext.Entry{
		Term:   s.term,
		Index:  s.index,
		Next:   s.next,
		Stamp:  b.Stamp(),
		Groups: s.machines[ext.Groups],
	}
	d.value, d.Err = s.machines[id].Apply(e, b.Command())

	if id == ext.Holds {
		s.afterHolds(&d)
	}
	if id == ext.MessageIDs {
		s.afterMessageIDs(&d)
	}
	return d
}

// admitRelayed records the progress of a batch copied from another partition, or returns why it
// must not be appended. It accepts any other batch.
func (s *State) admitRelayed(b batch.Batch, d *Decision) error {
	id, span := b.Span()
	if span == nil {
		return nil
	}

	m := s.Machine(id)
	if err := m.(ext.Admitter).Admit(span, b.Stamp()); err != nil {
		return err
	}
	d.snapshot = s.machines.count() == 0 // a snapshot tells a restarted leader to load the state
	s.machines[id] = m
	return nil
}

// IsEssential reports whether a log entry is accepted even on a full disk.
func IsEssential(entry []byte) bool { return batch.IsEssential(entry, machine.Essential) }
