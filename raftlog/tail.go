package raftlog

import (
	"fmt"
	"math"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/storage"
)

// OlderLog reads entries that are no longer in memory. *storage.Log implements it.
type OlderLog interface {
	// Entries returns a prefix of the entries in [lo, hi). It returns at least one, and stops
	// once they exceed maxBytes.
	Entries(lo, hi Index, maxBytes int) ([]storage.Entry, error)
	// Term returns the term of entry i.
	Term(i Index) (Term, error)
	// Position returns the current bounds of the log.
	Position() storage.LogPosition
}

// tail holds the newest durable entries of a replica in memory, and implements raft.Storage.
// Raft itself keeps the entries that are not durable yet.
//
// The entries are contiguous, end at the last durable index, and include all unapplied entries.
// The term of the last index is always known.
type tail struct {
	start     Index // the log holds the entries after this index
	startTerm Term
	floor     Index // entries up to here are applied and in the log, and may be evicted

	entries  []*pb.Entry
	prev     Index // index before entries[0]
	prevTerm Term  // its term
	below    int   // bytes of the entries at or below floor
	keep     int   // limit on below
	pinned   int   // further bytes that may stay while a catch-up read runs
	aged     Index // last applied index at the previous call of expire

	// If deferred is set, evicted entries are reported to raft as unavailable, and catchUp
	// reads them outside the loop.
	deferred bool
	missed   bool      // raft requested an evicted entry; reset by catchUp
	loaded   *logSlice // set during Core.sendSlice
	run      termRun   // lets raft skip a follower's divergent entries

	snapshotRequested bool // raft requested a snapshot; reset by findBehind
	older             OlderLog
	maxRead           int
	olderErr          error // last error from older; reset by takeOlderErr

	hard storage.HardState // only for InitialState
	conf ConfState         // only for InitialState
}

func (t *tail) last() Index { return t.prev + Index(len(t.entries)) }

// append adds newly durable entries, replacing any from their first index on.
func (t *tail) append(entries []*pb.Entry) {
	if len(entries) == 0 {
		return
	}
	at := Index(entries[0].GetIndex())
	if at <= t.last() {
		t.entries = t.entries[: at-t.prev-1 : at-t.prev-1]
	}
	t.entries = append(t.entries, entries...)
}

// applied records that the entries up to index are applied, and evicts the entries that exceed
// the limit.
func (t *tail) applied(index Index) {
	for ; t.floor < index; t.floor++ {
		if i := t.floor + 1; i > t.prev {
			t.below += entrySize(t.entries[i-t.prev-1])
		}
	}
	t.evict(t.keep+t.pinned, t.floor)
}

// expire evicts the entries that were already applied at the previous call. Even
// a small entry can keep a large network or journal buffer alive.
func (t *tail) expire() {
	t.evict(0, t.aged)
	t.aged = t.floor
}

// evicted reports whether entry i is applied and only in the log.
func (t *tail) evicted(i Index) bool { return t.start < i && i <= min(t.prev, t.floor) }

// evict drops applied entries up to last until at most keep bytes of them remain.
func (t *tail) evict(keep int, last Index) {
	n := 0
	for t.below > keep && t.prev+Index(n) < last {
		t.below -= entrySize(t.entries[n])
		n++
	}
	if n == 0 {
		return
	}

	t.prevTerm = Term(t.entries[n-1].GetTerm())
	t.prev += Index(n)
	clear(t.entries[:n]) // safe because Entries returns copies
	t.entries = t.entries[n:]
	if len(t.entries) == 0 {
		t.entries = nil
	}
}

// trimmed records that the log now begins after start.
func (t *tail) trimmed(start Index, term Term) {
	if start > t.start {
		t.start = start
		t.startTerm = term
	}
}

// above returns the entries above index.
func (t *tail) above(index Index) []*pb.Entry {
	if index < t.prev {
		index = t.prev
	}
	return t.entries[index-t.prev:]
}

// InitialState implements raft.Storage.
func (t *tail) InitialState() (*pb.HardState, *pb.ConfState, error) {
	return toRaftHard(t.hard), toRaftConf(t.conf), nil
}

// Entries implements raft.Storage. If older entries cannot be read, it returns ErrCompacted.
// Raft then requests a snapshot, gets none, and tries again at the follower's next heartbeat
// response.
func (t *tail) Entries(lo, hi, maxSize uint64) ([]*pb.Entry, error) {
	if Index(lo) <= t.start {
		return nil, raft.ErrCompacted
	}
	if Index(hi) > t.last()+1 || lo >= hi {
		return nil, raft.ErrUnavailable
	}

	if t.deferred && t.evicted(Index(lo)) {
		if entries := t.loaded.take(Index(lo), maxSize); entries != nil {
			return entries, nil
		}
		t.missed = true
		return nil, raft.ErrCompacted
	}

	if Index(lo) <= t.prev {
		return t.readOlder(Index(lo), min(Index(hi), t.prev+1), maxSize)
	}
	return copyEntries(t.entries[Index(lo)-t.prev-1:Index(hi)-t.prev-1], maxSize), nil
}

// copyEntries copies the first entry and those after it that fit in maxSize bytes.
func copyEntries(from []*pb.Entry, maxSize uint64) []*pb.Entry {
	n := 1
	size := uint64(entrySize(from[0]))
	for ; n < len(from); n++ {
		size += uint64(entrySize(from[n]))
		if size > maxSize {
			break
		}
	}

	out := make([]*pb.Entry, n)
	copy(out, from)
	return out
}

func (t *tail) readOlder(lo, hi Index, maxSize uint64) ([]*pb.Entry, error) {
	limit := t.maxRead
	if maxSize < uint64(math.MaxInt) {
		limit = min(limit, int(maxSize))
	}

	entries, err := t.older.Entries(lo, hi, limit)
	if err != nil || len(entries) == 0 || entries[0].Index != lo {
		t.failed(lo, err)
		return nil, raft.ErrCompacted
	}
	return toRaftEntries(entries), nil
}

// Term implements raft.Storage.
func (t *tail) Term(i uint64) (uint64, error) {
	switch index := Index(i); {
	case index > t.last():
		return 0, raft.ErrUnavailable
	case index > t.prev:
		return t.entries[index-t.prev-1].GetTerm(), nil
	case index == t.prev:
		return uint64(t.prevTerm), nil
	case index == t.start:
		return uint64(t.startTerm), nil
	case index < t.start:
		return 0, raft.ErrCompacted
	case t.run.first <= index && index <= t.run.last:
		return uint64(t.run.term), nil
	case t.deferred && t.evicted(index+1):
		if term, ok := t.loaded.term(index); ok {
			return uint64(term), nil
		}
		t.missed = true
		return 0, raft.ErrCompacted
	default:
		term, err := t.older.Term(index)
		if err != nil {
			t.failed(index, err)
			return 0, raft.ErrCompacted
		}
		return uint64(term), nil
	}
}

// failed records that entry i could not be read, unless it has been trimmed. The in-memory log
// normally learns of a trim at the next apply, but that may never come if the leader needs this
// follower to commit. So failed refreshes the start of the log itself.
func (t *tail) failed(i Index, cause error) {
	pos := t.older.Position()
	t.trimmed(pos.StartIndex, pos.StartTerm)
	if i > t.start {
		t.olderErr = &OlderReadError{Index: i, Cause: cause}
	}
}

// LastIndex implements raft.Storage.
func (t *tail) LastIndex() (uint64, error) { return uint64(t.last()), nil }

// FirstIndex implements raft.Storage.
func (t *tail) FirstIndex() (uint64, error) { return uint64(t.start + 1), nil }

// Snapshot implements raft.Storage. It never returns a snapshot, but records the request, which
// reveals that a follower needs one.
func (t *tail) Snapshot() (*pb.Snapshot, error) {
	t.snapshotRequested = true
	return nil, raft.ErrSnapshotTemporarilyUnavailable
}

// takeOlderErr returns and clears the last read error.
func (t *tail) takeOlderErr() error {
	err := t.olderErr
	t.olderErr = nil
	return err
}

// OlderReadError reports that entries could not be read from the partition log, for a follower
// or for a replay. Cause is nil if the log returned the wrong entries.
type OlderReadError struct {
	Index Index
	Cause error
}

func (e *OlderReadError) Error() string {
	return fmt.Sprintf("raftlog: reading the log at %d: %v", e.Index, e.Cause)
}

func (e *OlderReadError) Unwrap() error { return e.Cause }

// maxPreloadBytes bounds the entries that are read into memory to be applied again at startup.
// It equals the default size at which the metadata log is trimmed.
const maxPreloadBytes = 64 << 20

// preload reads the log entries that the state machine must apply again, because
// raft cannot survive a failed read of one. It leaves the tail unchanged after an
// error, or if the entries exceed maxPreloadBytes.
func (t *tail) preload() (err error) {
	if t.floor >= t.prev {
		return nil
	}

	term := t.startTerm
	if t.floor > t.start {
		if term, err = t.older.Term(t.floor); err != nil {
			return err
		}
	}

	var entries []*pb.Entry
	size := 0
	for next := t.floor + 1; next <= t.prev; {
		read, err := t.older.Entries(next, t.prev+1, t.maxRead)
		if err != nil || len(read) == 0 || read[0].Index != next {
			return &OlderReadError{Index: next, Cause: err}
		}
		for _, e := range toRaftEntries(read) {
			size += entrySize(e)
			if size > maxPreloadBytes {
				return nil
			}
			entries = append(entries, e)
		}
		next += Index(len(read))
	}

	t.entries = append(entries, t.entries...)
	t.prev = t.floor
	t.prevTerm = term
	return nil
}
