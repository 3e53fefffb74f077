package raftlog

import (
	"fmt"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/storage"
)

// Raft assumes that disks keep what was synced. If one does not, raft panics or
// silently joins two different logs. The checks in this file recognize messages
// that are impossible under that assumption before raft sees them. They do no I/O.

// entryID identifies a log entry.
type entryID struct {
	index Index
	term  Term
}

// compatible reports whether one log can hold both entries: terms never decrease.
func (a entryID) compatible(b entryID) bool {
	switch {
	case a.index < b.index:
		return a.term <= b.term
	case a.index > b.index:
		return a.term >= b.term
	}
	return a.term == b.term
}

// cached returns durable entry i if it is in memory, or nil.
func (t *tail) cached(i Index) *pb.Entry {
	if i <= t.prev || i > t.last() {
		return nil
	}
	return t.entries[i-t.prev-1]
}

// lastCommitted returns the last entry durably known to be committed. Every
// leader of the current or a later term must have it.
func (c *Core) lastCommitted() entryID {
	if c.unjournaled.contains(c.durableCommit()) {
		return c.unjournaled.after
	}
	return c.tail.idOrPrev(c.durableCommit())
}

// idOrPrev identifies entry i if it is in memory, else the last evicted entry.
func (t *tail) idOrPrev(i Index) entryID {
	if e := t.cached(i); e != nil {
		return entryID{i, Term(e.GetTerm())}
	}
	return entryID{t.prev, t.prevTerm}
}

// unjournaledCommit is the range of entries that only the state machine knew to be
// committed at startup. The crash may also have lost the term that committed them,
// so a deposed leader that lacks them can appear to be current.
type unjournaledCommit struct {
	after entryID
	last  Index
}

func (u unjournaledCommit) contains(i Index) bool { return u.after.index < i && i <= u.last }

// contradictsUnjournaled reports whether m is an append from a deposed leader that only appears
// to be current. Such a leader lacks entries that, at startup, only the state machine knew to be
// committed.
func (c *Core) contradictsUnjournaled(m *pb.Message) bool {
	i := c.durableCommit()
	return c.unjournaled.contains(i) && m.GetType() == pb.MsgApp && Term(m.GetTerm()) >= c.hard.Term &&
		!appendCompatible(m, c.tail.idOrPrev(i))
}

// checkUnjournaled returns an error if the sender of m, for which contradictsUnjournaled is true,
// has committed another entry in place of the local one. A deposed leader cannot have done that, so
// the local entry is not the one that the state machine applied.
func (c *Core) checkUnjournaled(m *pb.Message) error {
	local := c.tail.idOrPrev(c.durableCommit())
	if Index(m.GetCommit()) < local.index {
		return nil
	}
	return fmt.Errorf("raftlog: state machine has applied entry %d, but the log has another entry there than the leader committed; "+
		"if the state is a received snapshot, the log was not reset to it: call Host.ResetGroup with a newer snapshot", local.index)
}

// checkHistory returns an error if m, from a leader, contradicts the local log.
func (c *Core) checkHistory(m *pb.Message) *storage.HistoryError {
	term := Term(m.GetTerm())
	if term < c.hard.Term {
		return nil // raft ignores a deposed leader
	}

	switch m.GetType() {
	case pb.MsgHeartbeat:
		// The commit index of a heartbeat is at most what this replica has
		// acknowledged in that term, so both the entry and the term were synced.
		if acked := Index(m.GetCommit()); acked > c.last || (acked > c.hard.Commit && term > c.hard.Term) {
			return &storage.HistoryError{Group: c.state.Group, Index: acked}
		}
	case pb.MsgApp:
		if local := c.lastCommitted(); !appendCompatible(m, local) {
			return &storage.HistoryError{Conflict: true, Group: c.state.Group, Index: local.index}
		}
	}
	return nil
}

// appendCompatible reports whether the log that m was taken from can hold the given committed
// entry.
func appendCompatible(m *pb.Message, committed entryID) bool {
	// Only the entry closest to committed matters, since terms never decrease.
	remote := entryID{Index(m.GetIndex()), Term(m.GetLogTerm())}
	if entries := m.GetEntries(); remote.index < committed.index && len(entries) > 0 {
		e := entries[min(committed.index-remote.index, Index(len(entries)))-1]
		remote = entryID{Index(e.GetIndex()), Term(e.GetTerm())}
	}
	return remote.compatible(committed)
}

// acksUnknownEntry reports whether m acknowledges an entry past the end of this
// leader's log. Raft would count the sender as holding entries not yet written.
func (c *Core) acksUnknownEntry(m *pb.Message) bool {
	return m.GetType() == pb.MsgAppResp && !m.GetReject() && Index(m.GetIndex()) > c.last &&
		c.isLeader() && Term(m.GetTerm()) == c.hard.Term
}
