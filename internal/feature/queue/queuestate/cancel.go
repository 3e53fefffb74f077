package queuestate

import (
	"errors"
	"slices"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A record that was never delivered, or that is on disk, has no entry in the state for Cancel to
// settle. The queue keeps a tombstone instead, and drops the record when it gets to it. Tombstones
// below Queue.next are those of records on disk.

// maxTombstones bounds the tombstones of all queues in a state.
const maxTombstones = 1 << 16

var (
	errTombstones error = &ext.Refusal{Code: 105, Text: "partition already has the maximum of 65536 canceled jobs whose turn has not come"}
	// ErrMoving means that a job has changed its place since the leader looked for it.
	ErrMoving = raftlog.Retry(errors.New("the job is being moved to or from the store of postponed tasks"))
)

// Tombstones returns the sorted offsets of the canceled records that q has yet to drop. The result
// is borrowed.
func (q *Queue) Tombstones() []storage.Offset { return q.tombstones }

func (q *Queue) hasTombstone(offset storage.Offset) bool {
	_, found := slices.BinarySearch(q.tombstones, offset)
	return found
}

func (q *Queue) tombstonesBelow(offset storage.Offset) int {
	n, _ := slices.BinarySearch(q.tombstones, offset)
	return n
}

// dropTombstones removes those in [from, to) and returns their number.
func (q *Queue) dropTombstones(from, to storage.Offset) uint64 {
	i := q.tombstonesBelow(from)
	j := q.tombstonesBelow(max(from, to))
	q.tombstones = slices.Delete(q.tombstones, i, j)
	return uint64(j - i)
}

func (q *Queue) failing(offset storage.Offset) bool {
	return slices.ContainsFunc(q.Failed, func(f Failure) bool { return f.Offset == offset })
}

// MayBeOnDisk reports whether only the store can tell if q still has to deliver a record.
func (q *Queue) MayBeOnDisk(offset storage.Offset) bool {
	return q.Shelf.count() > 0 && offset < q.next && !q.Has(offset) && !q.failing(offset) && !q.hasTombstone(offset)
}

func (s *step) cancel(q *Queue, op *Op) OpResult {
	if len(op.Items) != 1 || op.Items[0].Offset < 0 {
		return OpResult{Err: ErrMalformed}
	}
	offset := op.Items[0].Offset

	tombstones := 0
	for _, other := range s.Queues {
		tombstones += len(other.tombstones)
	}

	// A record on disk gets a tombstone only if the leader found it on this shelf, and it has not returned since.
	onDisk := q.MayBeOnDisk(offset)
	located := op.Wait != 0 && q.stored(op.Token.Sequence, Slot{op.Wait, offset})
	switch i := q.find(offset); {
	case i >= 0 && q.records[i].status == parking: // the store may have it already, and would return it
		return OpResult{Err: ErrMoving}
	case i >= 0:
		q.set(i, settled)
	case onDisk && !located:
		return OpResult{Err: ErrMoving}
	case !onDisk && (offset < q.next || offset >= s.entry.Next || q.hasTombstone(offset)):
		return OpResult{Verdicts: []byte{Gone}}
	case tombstones >= maxTombstones:
		return OpResult{Err: errTombstones}
	default:
		q.tombstones = slices.Insert(q.tombstones, q.tombstonesBelow(offset), offset)
	}

	q.Canceled++
	return OpResult{Verdicts: []byte{Valid}}
}
