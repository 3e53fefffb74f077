package raftlog

import (
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/storage"
)

// ProposalID identifies a proposal. The caller chooses it; it must be nonzero and unique within
// a Core.
type ProposalID uint64

// ReadID identifies a linearizable read. The caller chooses it; it must be unique within a
// Core.
type ReadID uint64

// Seq numbers the Appends of a Core, starting at 1.
type Seq uint64

// Entry is a committed entry, as passed to the state machine.
type Entry struct {
	Index Index
	Term  Term
	Kind  EntryKind  // a normal entry without Data is a no-op, such as the first of a term
	Data  []byte     // immutable
	Conf  *ConfState // the resulting configuration, for configuration entries
}

// Effects is the work that the caller of a Core must carry out. Core.Effects overwrites it. The
// caller owns Append, Apply and Owners; the next call reuses the other slices.
//
//	Append    write it to the journal in order, and call Core.Appended once it is synced
//	Send      send at once
//	Apply     apply in order, append to the log, and call Core.Applied
//	others    pass to the waiting callers
type Effects struct {
	Append *Append // nil if there is nothing to write
	Send   []*pb.Message

	// Apply holds the next committed entries, all locally durable. Owners is nil, or holds for
	// each entry the ID of its local proposal or 0.
	Apply  []Entry
	Owners []ProposalID

	Proposals []ProposalEvent
	Reads     []ReadEvent
	Changes   []ChangeEvent
	Status    *Status // nil if role, term, vote, leader, readability and configuration are unchanged

	// Behind lists the followers that need a snapshot, because they lack entries before the
	// start of this leader's log. Each is listed once every two election timeouts while it
	// responds to heartbeats.
	Behind []ReplicaID

	// OlderErr is the error from reading OlderLog for a lagging follower. The group continues,
	// but that follower does not get the entries.
	OlderErr error

	// scratch, if not nil, backs Append and Owners. The host sets it, since it retains neither.
	scratch *effectsScratch
}

type effectsScratch struct {
	append Append
	owners [maxReused]ProposalID
}

// newAppend returns the space for e.Append.
func (e *Effects) newAppend() *Append {
	if e.scratch == nil {
		return new(Append)
	}
	return &e.scratch.append
}

// newOwners returns zeroed space for e.Owners.
func (e *Effects) newOwners(n int) []ProposalID {
	if e.scratch == nil || n > len(e.scratch.owners) {
		return make([]ProposalID, n)
	}
	clear(e.scratch.owners[:n])
	return e.scratch.owners[:n]
}

func (e *Effects) reset() {
	clear(e.Send)
	clear(e.Proposals)
	clear(e.Reads)
	clear(e.Changes)
	if e.scratch != nil {
		e.scratch.append = Append{}
	}

	*e = Effects{
		Send:      e.Send[:0],
		Proposals: e.Proposals[:0],
		Reads:     e.Reads[:0],
		Changes:   e.Changes[:0],
		Behind:    e.Behind[:0],
		scratch:   e.scratch,
	}
}

// Empty reports whether there is nothing to do.
func (e *Effects) Empty() bool {
	return e.Append == nil && len(e.Send) == 0 && len(e.Apply) == 0 && len(e.Proposals) == 0 &&
		len(e.Reads) == 0 && len(e.Changes) == 0 && len(e.Behind) == 0 && e.Status == nil && e.OlderErr == nil
}

// Append is one frame for the journal.
type Append struct {
	Seq   Seq
	Frame storage.Frame
	// Sync is true if messages wait for this frame, so it must be synced promptly. Otherwise
	// the frame has only a commit index and may be written, in order, with the next sync.
	Sync bool
}

// ProposalState is the state reported in a ProposalEvent.
type ProposalState uint8

const (
	// ProposalPlaced means that the entry is in the leader's log at Index and Term.
	ProposalPlaced ProposalState = iota + 1
	// ProposalRefused means that the proposal had no effect. Err matches ErrRetry or
	// ErrRefused.
	ProposalRefused
	// ProposalLost means that leadership ended after the entry was appended. Err matches
	// ErrOutcomeUnknown, or ErrRetry if another entry is known to have replaced it.
	ProposalLost
)

// ProposalEvent reports the progress of a proposal. ProposalPlaced is followed by ProposalLost
// or by the ID in Effects.Owners. The other states are final.
type ProposalEvent struct {
	ID    ProposalID
	State ProposalState
	Index Index
	Term  Term
	Err   error
}

// ReadEvent reports the result of Core.Read. The read may be served once Index is applied. If
// no leader confirmed it, Err is set and matches ErrRetry.
type ReadEvent struct {
	ID    ReadID
	Index Index
	Err   error
}
