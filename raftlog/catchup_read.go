package raftlog

import (
	"sort"

	pb "go.etcd.io/raft/v3/raftpb"
)

// logSlice holds committed entries that were read from the log for a follower.
type logSlice struct {
	prev     Index // index before entries[0]
	prevTerm Term
	entries  []*pb.Entry
	taken    int // entries handed to raft
}

// term returns the term of entry i if s, which may be nil, knows it.
func (s *logSlice) term(i Index) (Term, bool) {
	switch {
	case s == nil || i < s.prev || i > s.prev+Index(len(s.entries)):
		return 0, false
	case i == s.prev:
		return s.prevTerm, true
	}
	return Term(s.entries[i-s.prev-1].GetTerm()), true
}

// take returns about maxSize bytes of entries from lo on, or nil if s, which may
// be nil, does not hold lo.
func (s *logSlice) take(lo Index, maxSize uint64) []*pb.Entry {
	if s == nil || lo <= s.prev || lo > s.prev+Index(len(s.entries)) {
		return nil
	}
	first := int(lo - s.prev - 1)
	entries := copyEntries(s.entries[first:], maxSize)
	s.taken = first + len(entries)
	return entries
}

// termRun is a range of committed entries, inclusive, that have the same term.
type termRun struct {
	first, last Index
	term        Term
}

// logRead is a read of entries [lo, hi) and of the term before them. It runs
// outside the loop.
type logRead struct {
	log      OlderLog
	lo, hi   Index
	maxBytes int  // 0 reads only the term
	findRun  bool // also find where that term begins

	slice logSlice
	run   termRun
	err   error
}

func (r *logRead) do() (err error) {
	defer recoverInto(&err, "a log read")

	s := &r.slice
	s.prev = r.lo - 1
	if s.prevTerm, err = r.log.Term(s.prev); err != nil || r.maxBytes == 0 {
		return err
	}
	if r.findRun {
		r.run = findTermRun(r.log, s.prev, s.prevTerm)
	}

	entries, err := r.log.Entries(r.lo, r.hi, r.maxBytes)
	s.entries = toRaftEntries(entries)
	return err
}

// findTermRun returns the entries up to last that have its term. Read errors only
// shorten the run.
func findTermRun(log OlderLog, last Index, term Term) termRun {
	start := min(log.Position().StartIndex, last)
	n := sort.Search(int(last-start), func(i int) bool {
		t, err := log.Term(start + Index(i))
		return err == nil && t == term
	})
	return termRun{first: start + Index(n), last: last, term: term}
}

// readBatch performs reads in order until they have returned limit bytes, and
// returns those that it performed.
func readBatch(reads []logRead, limit int) []logRead {
	for i := range reads {
		r := &reads[i]
		r.err = r.do()
		limit -= entriesSize(r.slice.entries)
		if limit <= 0 {
			return reads[:i+1]
		}
	}
	return reads
}

func entriesSize(entries []*pb.Entry) (size int) {
	for _, e := range entries {
		size += entrySize(e)
	}
	return size
}
