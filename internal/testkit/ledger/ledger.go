// Package ledger checks a topic against what its producers were told.
//
// Writers send numbered records, and never the same number twice. Readers report each partition from
// offset 0, through any node and as often as they like. The ledger finds
//
//   - an acknowledged record that is not read at its offset,
//   - a record that is read twice, at any offsets, or that nobody sent,
//   - a record that is read although its producer was told that nothing happened,
//   - records of one writer out of order in a partition,
//   - an offset at which two readers saw different records, and a gap.
//
// To find a lost tail, the caller checks that its readers reach [Ledger.AcknowledgedEnds].
package ledger

import (
	"errors"
	"fmt"
	"sync"
	"time"
)

// A Number identifies a record.
type Number uint64

// A Place is where a record is.
type Place struct {
	Partition int
	Offset    int64
}

// fate is what is known of a record. It is small, because there are millions.
type fate struct {
	rejected  bool
	seen      bool
	partition int16 // where it was seen, as is offset
	offset    int64
}

func (f *fate) at() Place { return Place{int(f.partition), f.offset} }

// A Ledger knows what became of every record. It is safe for concurrent use.
type Ledger struct {
	Violations

	mu         sync.Mutex
	fates      []fate
	partitions []pages
	counts     Counts
}

// pages is one partition: the records that readers saw, by offset, and those
// acknowledged ones that they have yet to see.
type pages struct {
	seen    []Number
	pending map[int64]Number
	last    map[int]Number // by writer: its newest acknowledged record
	lastAt  map[int]int64

	ackedAt      time.Time // of the last acknowledgement, or of a later MarkPauses
	longestPause time.Duration
}

// Counts are numbers of records, for reports.
type Counts struct{ Sent, Acked, Rejected, Unknown, Read int64 }

// New returns the ledger of an empty topic.
func New(partitions int) *Ledger {
	l := &Ledger{partitions: make([]pages, partitions)}
	for i := range l.partitions {
		l.partitions[i] = pages{pending: map[int64]Number{}, last: map[int]Number{}, lastAt: map[int]int64{}}
	}
	return l
}

// Issue returns n unused record numbers.
func (l *Ledger) Issue(n int) []Number {
	l.mu.Lock()
	defer l.mu.Unlock()
	numbers := make([]Number, n)
	for i := range numbers {
		numbers[i] = Number(len(l.fates))
		l.fates = append(l.fates, fate{})
	}
	l.counts.Sent += int64(n)
	return numbers
}

// Unordered is the writer of records that are sent at the same time.
const Unordered = -1

// Acknowledge notes that a record of writer was acknowledged at a position.
func (l *Ledger) Acknowledge(writer int, n Number, at Place) {
	l.mu.Lock()
	defer l.mu.Unlock()

	l.counts.Acked++
	if at.Partition < 0 || at.Partition >= len(l.partitions) || at.Offset < 0 {
		l.Violate("record %d: acknowledged at partition %d, offset %d", n, at.Partition, at.Offset)
		return
	}

	f := &l.fates[n]
	p := &l.partitions[at.Partition]
	p.endPause()

	switch {
	case f.seen && f.at() != at:
		l.Violate("record %d: acknowledged at %v, read at %v", n, at, f.at())
	case !f.seen && at.Offset < int64(len(p.seen)):
		l.Violate("record %d: acknowledged at %v, where readers saw record %d", n, at, p.seen[at.Offset])
	case !f.seen:
		if other, taken := p.pending[at.Offset]; taken {
			l.Violate("records %d and %d: both acknowledged at %v", other, n, at)
		}
		p.pending[at.Offset] = n
	}

	if writer == Unordered {
		return
	}
	if last, ok := p.last[writer]; ok && (n > last) != (at.Offset > p.lastAt[writer]) {
		l.Violate("record %d of writer %d is at offset %d of partition %d, its earlier record %d at %d",
			n, writer, at.Offset, at.Partition, last, p.lastAt[writer])
	}
	p.last[writer] = n
	p.lastAt[writer] = at.Offset
}

// Reject notes that a producer was told that records were not appended.
func (l *Ledger) Reject(numbers ...Number) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, n := range numbers {
		l.counts.Rejected++
		f := &l.fates[n]
		f.rejected = true
		if f.seen {
			l.Violate("record %d: its producer was told that nothing happened, it was read at %v", n, f.at())
		}
	}
}

// Unknown counts records whose outcome is unknown. Each may be read once, or never.
func (l *Ledger) Unknown(records int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.counts.Unknown += int64(records)
}

// Read notes that a reader of some node saw a record.
func (l *Ledger) Read(n Number, at Place, node string) {
	l.mu.Lock()
	defer l.mu.Unlock()

	p := &l.partitions[at.Partition]
	switch end := int64(len(p.seen)); {
	case n >= Number(len(l.fates)):
		l.Violate("record %d was read from %s at %v: nobody sent it", n, node, at)
		return
	case at.Offset < end:
		if p.seen[at.Offset] != n {
			l.Violate("record %d was read from %s at %v, where another reader saw record %d", n, node, at, p.seen[at.Offset])
		}
		return
	case at.Offset > end:
		l.Violate("record %d was read from %s at %v: the one before was at %d", n, node, at, end-1)
		return
	}

	p.seen = append(p.seen, n)
	l.counts.Read++
	f := &l.fates[n]
	if f.seen {
		l.Violate("record %d was read twice: at %v and at %v from %s", n, f.at(), at, node)
	}
	f.seen = true
	f.partition = int16(at.Partition)
	f.offset = at.Offset

	if f.rejected {
		l.Violate("record %d was read from %s at %v: its producer was told that nothing happened", n, node, at)
	}
	if expected, ok := p.pending[at.Offset]; ok {
		delete(p.pending, at.Offset)
		if expected != n {
			l.Violate("record %d was read from %s at %v, where record %d was acknowledged", n, node, at, expected)
		}
	}
}

// Unread returns an error unless the readers have reached an offset in each partition.
func (l *Ledger) Unread(ends []int64) (err error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, p := range l.partitions {
		if int64(len(p.seen)) < ends[i] {
			err = errors.Join(err, fmt.Errorf("partition %d: %d of %d records were read", i, len(p.seen), ends[i]))
		}
	}
	return err
}

// Counts returns the totals so far.
func (l *Ledger) Counts() Counts {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.counts
}

// AcknowledgedEnds are, of each partition, the offset behind all that was
// acknowledged or read.
func (l *Ledger) AcknowledgedEnds() []int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	ends := make([]int64, len(l.partitions))
	for i, p := range l.partitions {
		ends[i] = int64(len(p.seen))
		for offset := range p.pending {
			ends[i] = max(ends[i], offset+1)
		}
	}
	return ends
}
