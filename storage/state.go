package storage

import (
	"encoding/hex"
	"errors"
	"fmt"
	"strconv"
)

// NodeID identifies one data directory in a cluster. It is allocated once per [Nonce] and never
// reused.
type NodeID uint64

// GroupID identifies a raft group. It is never reused.
type GroupID uint64

// ReplicaID identifies one membership of a node in a raft group, and is the ID that raft uses.
// It is never reused, so that a delayed response from a removed replica cannot count for a
// newer one with a shorter log.
type ReplicaID uint64

// MetadataGroup is the group of the metadata log; every node has a replica.
const MetadataGroup GroupID = 1

// Term is a raft term.
type Term uint64

// Index is a position in a raft log. For a group's initial members, index 1 in term 1
// represents the group's creation and the first entry is 2.
type Index uint64

// Offset is a record's position in a partition, assigned without gaps from 0.
type Offset int64

// Incarnation distinguishes topics that had the same name at different times. It is 128 random
// bits, chosen when the topic's creation is proposed.
type Incarnation [16]byte

// Nonce identifies a data directory before it has a NodeID. It is 128 random bits, written when
// the directory is initialized.
type Nonce [16]byte

// ClusterID identifies a cluster. It is chosen at bootstrap and sent with every network frame
// once it is known.
type ClusterID [16]byte

func (n NodeID) String() string    { return "n" + strconv.FormatUint(uint64(n), 10) }
func (g GroupID) String() string   { return "g" + strconv.FormatUint(uint64(g), 10) }
func (r ReplicaID) String() string { return "r" + strconv.FormatUint(uint64(r), 10) }

func (i Incarnation) String() string { return hex.EncodeToString(i[:]) }
func (n Nonce) String() string       { return hex.EncodeToString(n[:]) }
func (c ClusterID) String() string   { return hex.EncodeToString(c[:]) }

// IsZero reports whether no incarnation was set.
func (i Incarnation) IsZero() bool { return i == Incarnation{} }

// IsZero reports whether no nonce was set.
func (n Nonce) IsZero() bool { return n == Nonce{} }

// IsZero reports whether the cluster id is not known yet.
func (c ClusterID) IsZero() bool { return c == ClusterID{} }

// ParseIncarnation parses the result of [Incarnation.String].
func ParseIncarnation(s string) (Incarnation, error) {
	var i Incarnation
	b, err := hex.DecodeString(s)
	if err != nil || len(b) != len(i) {
		return i, fmt.Errorf("storage: incarnation %q: want %d hexadecimal digits", s, 2*len(i))
	}
	copy(i[:], b)
	return i, nil
}

// EntryKind is what a raft entry carries. The values are raft's own.
type EntryKind uint8

const (
	// EntryNormal carries a proposal; without data it is the empty entry that
	// opens a leader's term.
	EntryNormal EntryKind = 0
	// EntryConfChange and EntryConfChangeV2 carry configuration changes.
	EntryConfChange   EntryKind = 1
	EntryConfChangeV2 EntryKind = 2
)

// Entry is a raft entry. Data must not be modified once it is passed to the store.
type Entry struct {
	Index Index
	Term  Term
	Kind  EntryKind
	Data  []byte

	ref *reference // in place of Data, until that is read from the log
}

// Lost reports whether the data of a recovered entry is missing. Its only copy on this node was
// in the partition log (see [Log.Prewrite]), and is corrupt or unreadable. [Store.OpenLog] then
// returns ErrLogLost.
func (e Entry) Lost() bool { return e.ref != nil }

// HardState is the raft state that a replica must persist before responding.
type HardState struct {
	Term   Term
	Vote   ReplicaID // 0: none
	Commit Index
}

// ConfState is a raft configuration.
type ConfState struct {
	Voters         []ReplicaID
	Learners       []ReplicaID
	VotersOutgoing []ReplicaID // non-empty in a joint configuration
	LearnersNext   []ReplicaID
	AutoLeave      bool
}

// ReplicaStatus tells whether a replica is in use.
type ReplicaStatus uint8

const (
	// ReplicaLive takes part in its group.
	ReplicaLive ReplicaStatus = 1
	// ReplicaSetAside is detached from its group. Its directory may be quarantined or missing.
	ReplicaSetAside ReplicaStatus = 2
)

// ReplicaState is the persistent state of one replica, as returned by [Store.Replicas] and
// passed to [Store.Rotate]. A row of the checkpoint table stores it without Tail, unless the
// log failed or has no files.
//
// Log.LastIndex is at most Hard.Commit. Tail is contiguous and starts at Log.LastIndex+1. Conf
// is the configuration as of Log.LastIndex.
type ReplicaState struct {
	Group   GroupID
	Replica ReplicaID
	Status  ReplicaStatus
	Dir     string // slash-separated path of the log, relative to the data directory
	Hard    HardState
	Conf    ConfState
	Log     LogPosition
	Tail    []Entry // entries above Log.LastIndex
}

// LogPosition describes the extent of a partition log. All entries up to LastIndex are applied.
type LogPosition struct {
	Reset      uint64 // ID of the reset (replacement by a snapshot) that started this log, or 0
	StartIndex Index  // the log holds entries above it
	StartTerm  Term   // term of StartIndex
	LastIndex  Index  // last entry written; StartIndex if none
	LastTerm   Term   // its term
	NextOffset Offset // the offset that the next record gets
	SegIndex   Index  // first index of the active segment; valid if Exists
	SegOffset  Offset // first offset of the active segment; valid if Exists
	SegBytes   int64  // bytes of the active segment that belong to the log
	Exists     bool   // false if nothing was ever appended
	AuxIndex   Index  // index of the newest state snapshot (see Log.WriteAux), or 0
}

// FrameKind is a kind of journal frame. Unknown kinds are refused.
type FrameKind uint8

const (
	FrameAppend    FrameKind = 1 // hard state and, optionally, entries
	FrameCreated   FrameKind = 2 // a replica is created; precedes its first vote
	FrameDestroyed FrameKind = 3 // a replica is permanently deleted
	FrameReset     FrameKind = 4 // the log restarts at a snapshot; stored as 7 with a non-empty staged log
	FrameCarry     FrameKind = 5 // a replica's state at the start of a journal file; written only by the store
	FrameSetAside  FrameKind = 6 // a replica is detached

	// frameStaged is the stored kind of a reset whose Begin has a Log.
	frameStaged FrameKind = 7
)

// Frame is one record of the journal. The frames of one journal write are atomic.
type Frame struct {
	Kind    FrameKind
	Group   GroupID
	Replica ReplicaID
	Hard    HardState // append, carry
	Entries []Entry   // append, carry; an entry at i discards all >= i of its replica
	Begin   *Begin    // created, reset

	refs []*reference // set by Log.Prewrite: for each of Entries, nil or what to store instead
}

// Begin is where a replica's log begins: at its creation or at a snapshot.
type Begin struct {
	Dir        string // FrameCreated only
	Reset      uint64 // FrameReset only: non-zero ID, which names the staged log
	Index      Index  // the log holds entries above it
	Term       Term
	NextOffset Offset
	Conf       ConfState // as of Index
	// Log is the position of a reset's staged log, whose files must be durable, or nil if that
	// log is empty. Its Reset, LastIndex, LastTerm and NextOffset must match the fields above.
	Log *LogPosition
}

// Validate returns an error if g is not a valid reset.
func (g *Begin) Validate() error {
	switch {
	case g.Reset == 0 || g.Reset == resetRemoved || g.Index == 0 || g.Dir != "":
		return errors.New("a reset requires an ID and an index, and Dir must be empty")
	case g.Log == nil:
		return nil
	case !g.Log.Exists || g.Log.Reset != g.Reset || g.Log.LastIndex != g.Index || g.Log.LastTerm != g.Term ||
		g.Log.NextOffset != g.NextOffset:
		return fmt.Errorf("the staged log is at %+v, the reset at entry %d of term %d, offset %d", *g.Log, g.Index, g.Term, g.NextOffset)
	}
	return checkPosition(*g.Log)
}

// Verdict is the outcome of applying an entry.
type Verdict uint8

const (
	VerdictData      Verdict = 1 // records with offsets
	VerdictDuplicate Verdict = 2 // a retried produce request; skipped by readers
	VerdictEmpty     Verdict = 3
	VerdictConfig    Verdict = 4
	VerdictRefused   Verdict = 5 // rejected at apply (wrong incarnation, sealed, out of order); no offsets
	VerdictControl   Verdict = 6 // a state machine command, such as a seal; no offsets
	VerdictBoundary  Verdict = 7 // like VerdictControl, and the entry starts a new segment
)

// LogEntry is one committed entry as a partition log holds it.
type LogEntry struct {
	Entry
	Verdict    Verdict
	BaseOffset Offset // of its first record; for entries without offsets: the next offset
	Count      uint32 // offsets that it occupies; 0 unless VerdictData
}
