// Package lease is the replicated state of a partition's work queues.
//
// A queue keeps the next undelivered offset and at most MaxUnsettled records:
//
//	         lease            ack
//	ready  --------> leased -------> settled
//	  ^                | |              ^
//	  |  nack, expiry  | | reject, or   | confirm
//	  +--- delayed <---+ +------------> failed
//	                       last attempt
//
// Time is a counter in the state, which each command advances by what the leader's
// monotonic clock measured. It stands still between a leader's last command and
// its successor, so elections can delay a timeout and clock changes do not matter.
//
// Partition 0 also holds the catalog of the topic's queues. Its leader copies the
// catalog to the other partitions, which accept only a newer revision.
package lease

import (
	"math"

	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/relay"
)

// These limits keep the state below ext.MaxState.
const (
	MaxQueues    = 64
	MaxUnsettled = 4096 // per queue and partition
)

// A Token is issued once by a partition, in rising order.
type Token = relay.Mark

// Millis is a duration, or a time on the state's clock, in milliseconds.
type Millis uint64

// Never is the due time of a queue without timers.
const Never Millis = math.MaxUint64

// State implements ext.Machine.
type State struct {
	Now      Millis
	Revision Token    // of the catalog
	Queues   []*Queue // by rising ID
	issued   uint64   // sequence of the last token
}

// Settings are fixed when a queue is created.
type Settings struct {
	Name        string
	DeadLetter  string
	Visibility  Millis
	MaxAttempts uint32 // 0 means unlimited
}

// A Definition is a queue's entry in the catalog.
type Definition struct {
	Settings
	ID         Token
	Generation Token // raised by each replay
	Channel    uint8 // of its dead letters; unique among the topic's current queues
	// Starts has one element per partition in partition 0, and only the local one
	// elsewhere. A missing element means offset 0. It is never modified.
	Starts []ext.Mark
}

// A Queue is one queue's progress in one partition.
type Queue struct {
	Definition
	Totals
	Failed []Failure // by rising mark

	next    storage.Offset
	records []record // by rising offset, all below next

	// Derived from records by tidy.
	dirty  bool
	counts [settled]int
	due    Millis
}

// Totals count settled records.
type Totals struct{ Acked, DeadLettered, Removed uint64 }

// A Failure is a record that waits to be copied to the dead-letter topic.
type Failure struct {
	Offset   storage.Offset
	Mark     Token
	Attempts uint32
	Rejected bool
}

type status uint8

const (
	ready status = iota
	leased
	delayed
	settled // dropped at the end of the command
)

type record struct {
	offset   storage.Offset
	lease    Token
	due      Millis // unless ready
	attempts uint32
	status   status
}

// Hold implements ext.Machine.
func (s *State) Hold() storage.Offset {
	hold := ext.NoHold
	for _, q := range s.Queues {
		hold = min(hold, q.Oldest())
	}
	return hold
}

// Due returns when the state next needs a command, given the partition's first
// offset.
func (s *State) Due(start storage.Offset) Millis {
	due := Never
	for _, q := range s.Queues {
		if q.lost(start) {
			return 0
		}
		due = min(due, q.due)
	}
	return due
}

// Oldest returns the lowest offset that is not settled.
func (q *Queue) Oldest() storage.Offset {
	oldest := q.next
	if len(q.records) > 0 {
		oldest = q.records[0].offset
	}
	for _, f := range q.Failed {
		oldest = min(oldest, f.Offset)
	}
	return oldest
}

// lost reports whether q still needs to read a record below start.
func (q *Queue) lost(start storage.Offset) bool {
	for i := 0; i < len(q.records) && q.records[i].offset < start; i++ {
		if q.records[i].status != leased {
			return true
		}
	}
	for _, f := range q.Failed {
		if f.Offset < start {
			return true
		}
	}
	return q.next < start
}

func (q *Queue) room() int { return MaxUnsettled - len(q.records) - len(q.Failed) }

// Available returns how many records below end can be leased.
func (q *Queue) Available(end storage.Offset) int {
	return q.counts[ready] + int(min(max(end-q.next, 0), storage.Offset(q.room())))
}

// Candidates returns up to n offsets in [start, end) that can be leased, rising.
func (q *Queue) Candidates(start, end storage.Offset, n int) []storage.Offset {
	n = min(n, q.Available(end))
	offsets := make([]storage.Offset, 0, n)
	for i := 0; i < len(q.records) && len(offsets) < min(n, q.counts[ready]); i++ {
		if r := &q.records[i]; r.status == ready && r.offset >= start {
			offsets = append(offsets, r.offset)
		}
	}
	for o := max(q.next, start); o < end && len(offsets) < n; o++ {
		offsets = append(offsets, o)
	}
	return offsets
}

// Counts are the numbers of unsettled records.
type Counts struct{ Depth, Leased, Delayed, Failed uint64 }

// Counts returns the counts for a partition that ends at end.
func (q *Queue) Counts(end storage.Offset) Counts {
	return Counts{
		Depth:  uint64(max(end-q.next, 0)) + uint64(len(q.records)+len(q.Failed)),
		Leased: uint64(q.counts[leased]), Delayed: uint64(q.counts[delayed]), Failed: uint64(len(q.Failed)),
	}
}

// tidy drops settled records and recomputes the derived fields.
func (q *Queue) tidy() {
	q.dirty, q.counts, q.due = false, [settled]int{}, Never
	kept := q.records[:0]
	for _, r := range q.records {
		if r.status == settled {
			continue
		}
		kept = append(kept, r)
		if q.counts[r.status]++; r.status != ready {
			q.due = min(q.due, r.due)
		}
	}
	if q.records = kept; len(kept) == 0 {
		q.records = nil
	}
}
