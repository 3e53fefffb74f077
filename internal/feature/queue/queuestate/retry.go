package queuestate

import (
	"errors"
	"slices"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/raftlog"
)

// A record on disk is sorted by its due time, which cannot change. Its delay ends early in one of two ways:
//
//   - RetryAll puts the shelf's clock forward by the longest delay. All of its records are then due, and
//     return as usual. Those that are parked later get their due times on that clock.
//   - Retry recalls single records: it takes them into the state with their bodies. The queue remembers
//     their slots, and drops the stored copies when their turn comes.
const (
	// longestDelay is the longest that a worker can ask for.
	longestDelay Millis = 7 * 24 * 60 * 60 * 1000
	// maxAhead keeps the times of a shelf within the format. It allows over three million calls of RetryAll.
	maxAhead Millis = maxMillis / 2
	// maxRecalled bounds the recalled slots of all queues in a state.
	maxRecalled = 1 << 16
)

var (
	errRecalled error = &ext.Refusal{
		Code: 106,
		Text: "partition already has the maximum of 65536 postponed jobs that were retried singly; retry all jobs instead",
	}
	errAhead  error = &ext.Refusal{Code: 107, Text: "all postponed jobs of the queue were retried millions of times; create the queue again"}
	errNoRoom       = raftlog.Retry(errors.New("the queue has no room for more postponed jobs until workers have handled those that are due"))
)

// Recalled returns the sorted slots of the tasks on disk that are obsolete copies. The result is borrowed.
func (q *Queue) Recalled() []Slot { return q.recalled }

func (q *Queue) isRecalled(at Slot) bool {
	_, found := slices.BinarySearchFunc(q.recalled, at, Slot.Compare)
	return found
}

// Stored reports whether the task that a leader has found on a shelf is still the current copy of its record.
func (q *Queue) Stored(shelf uint64, at Slot) bool {
	return shelf == q.Shelf.ID && at.Compare(q.Shelf.Cursor) > 0 && !q.isRecalled(at)
}

func (q *Queue) retryAll() OpResult {
	result := OpResult{Retried: q.OnDisk() + uint64(q.counts[parking]+q.counts[delayed])}

	if q.Shelf.count() > 0 || q.counts[parking] > 0 {
		if q.Shelf.Ahead >= maxAhead {
			return OpResult{Err: errAhead}
		}
		q.Shelf.Ahead += longestDelay
	}

	for i := range q.records {
		if q.records[i].status == delayed {
			q.set(i, ready)
		}
	}
	return result
}

// retrySome ends the delays of all of op's items, or fails without an effect.
func (s *step) retrySome(q *Queue, op *Op) OpResult {
	recall, err := s.tasksToRecall(q, op)
	if err != nil {
		return OpResult{Err: err}
	}

	result := OpResult{Retried: uint64(len(recall))}
	q.each(op.Items, delayed, func(i int) {
		q.set(i, ready)
		result.Retried++
	})

	var back []record
	for _, t := range recall {
		back = append(back, t.record())
		q.recalled = append(q.recalled, t.Slot)
	}
	slices.SortFunc(q.recalled, Slot.Compare)
	q.takeBack(back)
	return result
}

// tasksToRecall returns the tasks of those of op's items that are on disk, if they can all return now.
func (s *step) tasksToRecall(q *Queue, op *Op) (recall []Task, _ error) {
	q.tidy()
	size := 0
	for n, item := range op.Items {
		if item.Offset < 0 || (n > 0 && item.Offset <= op.Items[n-1].Offset) {
			return nil, ErrMalformed
		}
		if i := q.find(item.Offset); i >= 0 && q.records[i].status == parking {
			return nil, ErrMoving // the store may have it already, and would return it
		}
		if !q.MayBeOnDisk(item.Offset) {
			continue
		}

		i := slices.IndexFunc(op.Tasks, func(t Task) bool { return t.Offset == item.Offset && q.Stored(op.Shelf, t.Slot) })
		if i < 0 {
			return nil, ErrMoving // since the leader looked for it
		}
		recall = append(recall, op.Tasks[i])
		size += len(op.Tasks[i].Body) + BodyOverhead
	}

	recalled := len(recall)
	for _, other := range s.Queues {
		recalled += len(other.recalled)
	}

	// One operation may exceed the queue's share of bytes, so that a large task need not wait for all others.
	free, share := s.bodySpace()
	switch {
	case len(recall) == 0:
	case recalled > maxRecalled:
		return nil, errRecalled
	case len(recall) > q.room() || size > free || q.bodyBytes() > share:
		return nil, errNoRoom
	}
	return recall, nil
}
