package raftlog

import pb "go.etcd.io/raft/v3/raftpb"

// maxPreloadBytes bounds preload. It equals the default size at which the
// metadata log is trimmed.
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
	for next, size := t.floor+1, 0; next <= t.prev; {
		read, err := t.older.Entries(next, t.prev+1, t.maxRead)
		if err != nil || len(read) == 0 || read[0].Index != next {
			return &OlderReadError{Index: next, Cause: err}
		}
		for _, e := range toRaftEntries(read) {
			if size += entrySize(e); size > maxPreloadBytes {
				return nil
			}
			entries = append(entries, e)
		}
		next += Index(len(read))
	}
	t.entries, t.prev, t.prevTrm = append(entries, t.entries...), t.floor, term
	return nil
}
