package storage

import (
	"fmt"
	"slices"
)

// ReplaceLost gives new data to the lost entries ([Entry.Lost]) of a closed replica, so that its log
// opens again. The caller must know that no other replica has those entries. st comes from
// [Store.Replicas].
//
// substitute receives each entry's data as far as it can be read, with zeros for the rest, and
// returns the replacement. The bytes before the first whole page are intact. If it fails, nothing
// changes. When ReplaceLost returns nil, the change is durable.
func (s *Store) ReplaceLost(st ReplicaState, substitute func(damaged []byte) ([]byte, error)) error {
	dir, err := s.logs.logDir(st)
	if err != nil {
		return err
	}

	st.Tail = slices.Clone(st.Tail)
	for i := range st.Tail {
		if e := &st.Tail[i]; e.Lost() {
			if e.Data, err = substitute(e.ref.readDamaged(s.fs, dir)); err != nil {
				return fmt.Errorf("entry %d: %w", e.Index, err)
			}
			e.ref = nil
		}
	}

	return s.journal.supersede(&st)
}

// readDamaged returns what is left of the data in the log in dir.
func (r *reference) readDamaged(fsys FS, dir string) []byte {
	data := make([]byte, r.size)
	middle := data[copy(data, r.head) : len(data)-len(r.tail)]
	copy(data[len(data)-len(r.tail):], r.tail)
	if f, err := fsys.Open(fsys.PathJoin(dir, segmentName(r.segIndex, r.segOffset))); err == nil {
		_, _ = f.ReadAt(middle, wholePages(r.pos, r.size).from) // a part may be missing
		_ = f.Close()                                           // it was only read
	}
	return data
}

// Topic returns the topic's name in the replica's directory. It reports false if the log is not in a
// topic directory.
func (st *ReplicaState) Topic() (string, bool) {
	_, base, _ := topicOf(st.Dir)
	name, _, ok := parseTopicBase(base)
	return name, ok
}
