package queue

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/queue/offsets"
	"github.com/stelelog/stele/internal/feature/queue/postponed"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A queue's oldest job in a partition is the unsettled one with the lowest offset. It can be in the log, in the
// state after it has returned from disk, or on disk.

// oldestPatience bounds a search on disk, so that Status works while the store is unavailable.
const oldestPatience = time.Second

// oldestInState is the oldest of the jobs that are not on disk.
type oldestInState struct {
	offset storage.Offset // topic.NoOffset if there is none
	body   string         // empty if it is in the log
}

func oldestOf(q *queuestate.Queue, start, end storage.Offset) oldestInState {
	inLog := max(q.Oldest(), start)
	if offset, body := q.OldestReturned(); body != "" && offset < inLog {
		return oldestInState{offset, body}
	}
	if inLog < end {
		return oldestInState{offset: inLog}
	}
	return oldestInState{offset: topic.NoOffset}
}

// appendTimeOf returns when a job was appended, in Unix ms, or 0 if there is no job.
func (s *server) appendTimeOf(job oldestInState) (int64, error) {
	switch {
	case job.offset == topic.NoOffset:
		return 0, nil
	case job.body != "":
		return decodeBody(job.body).appended, nil
	}
	return s.appendTime(job.offset)
}

// appendTime returns when a record was appended, in Unix ms.
func (s *server) appendTime(at storage.Offset) (int64, error) {
	data, fetchErr := s.leader.Fetch(at, 1)
	b, _, err := topic.ReadBatch(data)
	if err != nil {
		return 0, raftlog.Retry(cmp.Or(fetchErr, err))
	}
	return b.Stamp(), nil
}

// earlier returns the earlier of two times, of which 0 is none.
func earlier(a, b int64) int64 { return min(cmp.Or(a, b), cmp.Or(b, a)) }

// An oldestJob is the result of a search that has included the disk.
type oldestJob struct {
	generation queuestate.Token
	floor      storage.Offset // no job of this generation has a lower offset, now or later
	stamp      int64          // the append time in Unix ms, or 0 if unknown
	onDisk     shelfVersion   // zero unless it was found there
}

// A shelfVersion changes whenever a job enters or leaves the disk.
type shelfVersion struct {
	queuestate.Shelf
	jobs uint64
}

// oldestJobs holds the last result for each queue that has jobs on disk. It is safe for concurrent use.
type oldestJobs struct {
	searching atomic.Bool // in the background

	mu      sync.Mutex
	byQueue map[queuestate.Token]oldestJob
}

func (o *oldestJobs) get(id queuestate.Token) oldestJob {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.byQueue[id]
}

func (o *oldestJobs) set(id queuestate.Token, job oldestJob) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.byQueue == nil {
		o.byQueue = map[queuestate.Token]oldestJob{}
	}
	o.byQueue[id] = job
}

// followOldest updates the results of some queues in the background, and forgets the others.
func (s *server) followOldest(queues []queuestate.Token) {
	o := &s.oldest
	o.mu.Lock()
	maps.DeleteFunc(o.byQueue, func(id queuestate.Token, _ oldestJob) bool { return !slices.Contains(queues, id) })
	o.mu.Unlock()

	if len(queues) > 0 && o.searching.CompareAndSwap(false, true) {
		s.host.Go(func() {
			defer o.searching.Store(false)
			for _, id := range queues {
				s.refreshOldest(s.env.Life, id, s.env.CallTimeout)
			}
		})
	}
}

// refreshOldest returns the append time of a queue's oldest job, or else the last that is known, or 0.
func (s *server) refreshOldest(ctx context.Context, id queuestate.Token, timeout time.Duration) int64 {
	if s.newestFormat() < queuestate.V4 {
		return 0 // an older replica of the store cannot search
	}
	ctx, cancel := clock.CancelAfter(ctx, timeout)
	defer cancel()

	job := s.oldest.get(id)
	if found, err := s.findOldest(ctx, id, job); err == nil { // the parker reports an unavailable store
		job = found
		s.oldest.set(id, job)
	}
	return job.stamp
}

// findOldest searches for a queue's oldest job, given the last result.
func (s *server) findOldest(ctx context.Context, id queuestate.Token, last oldestJob) (job oldestJob, err error) {
	var (
		inState  oldestInState
		shelf    shelfView
		version  shelfVersion
		canceled *offsets.Set
	)
	err = s.viewQueue(id, func(q *queuestate.Queue, start, end storage.Offset) {
		inState = oldestOf(q, start, end)
		shelf = shelfOf(q)
		version = shelfVersion{q.Shelf, q.OnDisk()}
		canceled = q.Tombstones()
		job = oldestJob{generation: q.Generation, floor: q.Next()}
	})
	switch {
	case err != nil:
		return job, err
	case last.generation != job.generation:
		last = oldestJob{}
	case last.onDisk == version && last.stamp != 0: // so that the store can sleep
		return last, nil
	}

	if inState.offset != topic.NoOffset {
		job.floor = inState.offset
	}
	if job.stamp, err = s.appendTimeOf(inState); err != nil {
		return job, err
	}

	// Usually the oldest job is still the same, which a narrow search shows at little cost.
	search := postponed.Lowest{Partition: s.leader.Partition().Index, Shelf: shelf.Shelf, From: queuestate.Slot{Offset: last.floor}}
	for _, search.Below = range []storage.Offset{min(last.floor+1, job.floor), job.floor} {
		at, err := s.lowestOnShelf(ctx, search, shelf, canceled)
		if err != nil {
			return job, err
		}
		if at.Due != 0 {
			tasks, err := s.readShelfAt(ctx, shelf.Shelf, at, 1)
			if err != nil {
				return job, err
			}
			return oldestJob{job.generation, at.Offset, earlier(job.stamp, decodeBody(tasks[0].Body).appended), version}, nil
		}
	}
	return job, nil
}

// lowestOnShelf returns the first match of a search that is an unsettled job, or zero.
func (s *server) lowestOnShelf(ctx context.Context, search postponed.Lowest, shelf shelfView, canceled *offsets.Set) (queuestate.Slot, error) {
	for search.From.Offset < search.Below {
		if canceled.Has(search.From.Offset) {
			search.From = queuestate.Slot{Offset: search.From.Offset + 1}
			continue
		}

		response, err := s.queryStore(ctx, search.Encode())
		if err != nil {
			return queuestate.Slot{}, err
		}
		found, at, err := postponed.ReadFound(response)
		if err != nil || !found {
			return queuestate.Slot{}, err
		}

		if !canceled.Has(at.Offset) && !shelf.obsolete(at) {
			return at, nil
		}
		search.From = queuestate.Slot{Due: at.Due + 1, Offset: at.Offset}
	}
	return queuestate.Slot{}, nil
}
