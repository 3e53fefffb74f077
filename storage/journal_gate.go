package storage

import (
	"errors"
	"fmt"
)

// gate validates frames before they are written. A frame that recovery would reject or misread
// would otherwise stop the node at its next start.
//
// A rejection is a bug in the caller. It fails the journal like a write error, because the
// caller's view of the durable state is wrong.
type gate struct {
	replicas  map[ReplicaID]*replicaProgress
	destroyed destroyedIDs
}

// DestroyedError reports an attempt to create a replica with the ID of a destroyed one, whose
// delayed messages could count for the new log. IDs must never be reused, so it indicates a bug
// in their allocation.
type DestroyedError struct {
	Group   GroupID
	Replica ReplicaID
}

func (e *DestroyedError) Error() string {
	return fmt.Sprintf("storage: %v of %v was destroyed and its ID cannot be reused", e.Replica, e.Group)
}

// destroyedIDs remembers the most recently destroyed replicas, including those seen during
// replay. It is bounded, so ID allocation must not rely on it.
type destroyedIDs struct {
	known map[ReplicaID]bool
	order []ReplicaID // a ring buffer once full
	next  int
}

const maxDestroyed = 8192

func (d *destroyedIDs) add(r ReplicaID) {
	if d.known == nil {
		d.known = map[ReplicaID]bool{}
	}
	if d.known[r] {
		return
	}

	if len(d.order) < maxDestroyed {
		d.order = append(d.order, r)
	} else {
		delete(d.known, d.order[d.next])
		d.order[d.next] = r
		d.next = (d.next + 1) % maxDestroyed
	}
	d.known[r] = true
}

// replicaProgress is a replica's latest state in the journal.
type replicaProgress struct {
	group GroupID
	live  bool
	reset uint64
	hard  HardState
	last  Index
}

func newGate(states []ReplicaState, destroyed destroyedIDs) gate {
	g := gate{replicas: make(map[ReplicaID]*replicaProgress, len(states)), destroyed: destroyed}
	for i := range states {
		st := &states[i]
		g.replicas[st.Replica] = &replicaProgress{
			group: st.Group,
			live:  st.Status == ReplicaLive,
			reset: st.Log.Reset,
			hard:  st.Hard,
			last:  st.lastIndex(),
		}
	}
	return g
}

// admit validates the frames of one journal write in order and records their effect.
func (g *gate) admit(frames []Frame) error {
	for i := range frames {
		if err := g.admitFrame(&frames[i]); err != nil {
			f := &frames[i]
			return fmt.Errorf("storage: frame of kind %d for %v in %v: %w", f.Kind, f.Replica, f.Group, err)
		}
	}
	return nil
}

func (g *gate) admitFrame(f *Frame) error {
	p := g.replicas[f.Replica]
	switch {
	case f.Kind == FrameCreated && g.destroyed.known[f.Replica]:
		return &DestroyedError{f.Group, f.Replica}
	case p == nil && f.Kind != FrameCreated:
		return errors.New("no such replica")
	case p != nil && p.group != f.Group:
		return fmt.Errorf("replica belongs to %v", p.group)
	case p != nil && !p.live && f.Kind != FrameDestroyed:
		return errors.New("replica is detached")
	}

	switch f.Kind {
	case FrameAppend:
		if f.refs != nil && len(f.refs) != len(f.Entries) {
			return errors.New("the entries were changed after Prewrite")
		}
		return p.append(f.Hard, f.Entries)
	case FrameCreated:
		newID := p == nil && f.Replica != 0
		newLog := f.Begin != nil && f.Begin.Dir != "" && f.Begin.Reset == 0 && f.Begin.Log == nil
		if !newID || !newLog {
			return errors.New("creating a replica requires a new non-zero ID, a directory and no reset")
		}
		g.replicas[f.Replica] = &replicaProgress{
			group: f.Group,
			live:  true,
			hard:  beginHard(HardState{}, f.Begin),
			last:  f.Begin.Index,
		}
	case FrameReset:
		if f.Begin == nil || f.Begin.Reset == p.reset || f.Begin.Index < p.hard.Commit {
			return errors.New("a reset requires a new ID and must not drop committed entries")
		}
		if err := f.Begin.Validate(); err != nil {
			return err
		}

		p.reset = f.Begin.Reset
		p.last = f.Begin.Index
		p.hard = beginHard(p.hard, f.Begin)
	case FrameDestroyed:
		delete(g.replicas, f.Replica)
		g.destroyed.add(f.Replica)
	case FrameSetAside:
		p.live = false
	default:
		return errors.New("invalid frame kind")
	}
	return nil
}

func (p *replicaProgress) append(hard HardState, entries []Entry) error {
	last := p.last
	for i := range entries {
		e := &entries[i]
		// The first entry may replace uncommitted ones. The others must be consecutive.
		badStart := i == 0 && (e.Index > last+1 || e.Index <= p.hard.Commit)
		outOfOrder := i > 0 && e.Index != last+1
		if badStart || outOfOrder {
			return fmt.Errorf("entry %d follows %d (committed: %d)", e.Index, last, p.hard.Commit)
		}
		if e.Lost() {
			return fmt.Errorf("the data of entry %d is lost", e.Index)
		}
		last = e.Index
	}

	changesVote := hard.Term == p.hard.Term && p.hard.Vote != 0 && hard.Vote != p.hard.Vote
	if hard.Term < p.hard.Term || changesVote {
		return fmt.Errorf("term %d with vote %v follows term %d with vote %v",
			hard.Term, hard.Vote, p.hard.Term, p.hard.Vote)
	}
	if hard.Commit < p.hard.Commit || hard.Commit > last {
		return fmt.Errorf("commit index %d is outside [%d, %d]", hard.Commit, p.hard.Commit, last)
	}

	p.last = last
	p.hard = hard
	return nil
}

// matches reports whether the captured state of a live replica agrees with the journal. Its commit
// index may be ahead of the journal's.
func (p *replicaProgress) matches(st *ReplicaState) bool {
	sameLog := st.lastIndex() == p.last && st.Log.Reset == p.reset
	sameVote := st.Hard.Term == p.hard.Term && st.Hard.Vote == p.hard.Vote
	commitInRange := st.Hard.Commit >= p.hard.Commit && st.Hard.Commit >= st.Log.LastIndex && st.Hard.Commit <= p.last
	return sameLog && sameVote && commitInRange
}

// admitCapture validates the replica states that start a new journal file. They must cover all
// replicas and match the end of the journal, because anything they omit is lost at the next
// checkpoint.
func (g *gate) admitCapture(states []ReplicaState) error {
	if len(states) != len(g.replicas) {
		return fmt.Errorf("storage: rotate: got %d replica states, want %d", len(states), len(g.replicas))
	}

	for i := range states {
		st := &states[i]
		p := g.replicas[st.Replica]
		switch {
		case p == nil || p.group != st.Group:
			return fmt.Errorf("storage: rotate: %v of %v is not in the journal",
				st.Replica, st.Group)
		case p.live != (st.Status == ReplicaLive):
			return fmt.Errorf("storage: rotate: status of %v is %d, which does not match the journal", st.Replica, st.Status)
		case p.live && !p.matches(st):
			return fmt.Errorf("storage: rotate: state of %v is at entry %d (log: %d) with %+v, but the journal is at %d with %+v",
				st.Replica, st.lastIndex(), st.Log.LastIndex, st.Hard, p.last, p.hard)
		}
	}

	for i := range states {
		// Applied entries are committed, even if no frame has recorded that yet.
		if p := g.replicas[states[i].Replica]; p.live {
			p.hard.Commit = states[i].Hard.Commit
		}
	}
	return nil
}
