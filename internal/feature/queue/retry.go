package queue

import (
	"cmp"
	"context"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/access"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// One request for selected jobs ends at either limit, because the leader may have to copy them from disk into one command.
const (
	retryJobs  = 64
	retryBytes = 64 << 10
)

// versionWait limits the wait for the cluster version if the context has no deadline.
const versionWait = 30 * time.Second

// A selectedJob is a delayed job that is to be retried.
type selectedJob struct {
	offset storage.Offset
	size   int
}

// RetryNow implements stele.Queue.RetryNow.
func (q *Queue) RetryNow(ctx context.Context, match func(Job) bool) (_ int, err error) {
	var selected map[uint32][]selectedJob
	if match != nil {
		// All are selected first, because a job that fails again would reappear in the listing.
		if selected, err = q.selectDelayed(ctx, match); err != nil {
			return 0, err
		}
	}

	defer q.annotate(&err, "retry in")
	n, err := q.retryPartitions(ctx)
	if err != nil {
		return 0, err
	}

	var retried atomic.Int64
	err = eachPartition(n, func(p uint32) error {
		ops := retryOps(selected[p])
		if match == nil {
			ops = []queuestate.Op{{Kind: queuestate.RetryAll}}
		}
		for _, op := range ops {
			n, err := q.retryIn(ctx, p, op)
			if err != nil {
				return err
			}
			retried.Add(int64(n))
		}
		return nil
	})
	if err != nil && retried.Load() > 0 { // it is no definite refusal
		err = raftlog.Unknown(err)
	}
	return int(retried.Load()), err
}

// RetryJob is RetryNow for the job at an offset of a partition. It lists no jobs.
func (q *Queue) RetryJob(ctx context.Context, partition uint32, offset storage.Offset) (_ int, err error) {
	defer q.annotate(&err, "retry in")
	if offset < 0 {
		return 0, invalid.Field("offset", offset, "0 or more")
	}
	if _, err := q.retryPartitions(ctx); err != nil {
		return 0, err
	}
	if err := q.checkPartition(ctx, partition); err != nil {
		return 0, err
	}
	return q.retryIn(ctx, partition, queuestate.Op{Kind: queuestate.Retry, Items: []queuestate.Item{{Offset: offset}}})
}

// retryPartitions returns the number of partitions, or an error if the cluster cannot retry jobs yet.
func (q *Queue) retryPartitions(ctx context.Context) (int, error) {
	n, err := q.service.partitions(ctx, q.home)
	if err != nil {
		return 0, err
	}

	// Like a node's calls, this one waits for the version, which rises soon after an upgrade.
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = clock.CancelAfter(ctx, versionWait)
		defer cancel()
	}
	for env := &q.service.env; ; {
		_, changed := env.Meta.Watch()
		low := env.Meta.Require(since.StuckJobs)
		if low == nil {
			return n, nil
		}

		select {
		case <-changed:
		case <-env.Life.Done():
			return 0, q.service.check(ctx)
		case <-ctx.Done():
			return 0, low
		}
	}
}

func (q *Queue) selectDelayed(ctx context.Context, match func(Job) bool) (map[uint32][]selectedJob, error) {
	selected := map[uint32][]selectedJob{}
	return selected, q.visitPages(ctx, JobDelayed, "", func(page access.Page[Job]) bool {
		for _, j := range page.Items {
			if size := j.Size() + len(j.Error); match(j) {
				selected[j.Partition] = append(selected[j.Partition], selectedJob{j.Offset, size})
			}
		}
		return true
	})
}

// retryOps divides the selected jobs of a partition into operations. It reorders jobs.
func retryOps(jobs []selectedJob) (ops []queuestate.Op) {
	slices.SortFunc(jobs, func(a, b selectedJob) int { return cmp.Compare(a.offset, b.offset) })
	jobs = slices.CompactFunc(jobs, func(a, b selectedJob) bool { return a.offset == b.offset })

	size := 0
	for _, j := range jobs {
		size += j.size
		if len(ops) == 0 || len(ops[len(ops)-1].Items) == retryJobs || size > retryBytes {
			ops = append(ops, queuestate.Op{Kind: queuestate.Retry})
			size = j.size
		}
		op := &ops[len(ops)-1]
		op.Items = append(op.Items, queuestate.Item{Offset: j.offset})
	}
	return ops
}

// retryIn sends op to a partition, and returns the number of jobs whose delays it has ended.
func (q *Queue) retryIn(ctx context.Context, p uint32, op queuestate.Op) (int, error) {
	op.Queue = q.id
	response, err := q.service.change(ctx, q.partition(p), op)
	if err != nil {
		return 0, err
	}
	d := newDecoder(response)
	return int(d.Uvarint()), d.End()
}

// retry serves queuestate.Retry. It first reads those of the jobs that are on disk.
func (s *server) retry(ctx context.Context, op queuestate.Op) ([]byte, error) {
	if len(op.Items) > retryJobs {
		return nil, queuestate.ErrMalformed
	}
	if err := s.leader.Barrier(ctx); err != nil {
		return nil, err
	}

	var shelf shelfView
	var missing []storage.Offset // from the state
	err := s.viewQueue(op.Queue, func(q *queuestate.Queue, _, _ storage.Offset) {
		shelf = shelfOf(q)
		for _, item := range op.Items {
			if q.MayBeOnDisk(item.Offset) {
				missing = append(missing, item.Offset)
			}
		}
	})

	// The tasks come from the store, never from the caller.
	op.Shelf = shelf.ID
	if err == nil {
		op.Tasks, missing, err = s.readTasks(ctx, shelf, missing)
	}
	if err != nil {
		return nil, unchanged(err)
	}

	// A job that is in neither place is finished, which the state alone cannot tell.
	op.Items = slices.DeleteFunc(op.Items, func(item queuestate.Item) bool { return slices.Contains(missing, item.Offset) })
	return s.answer(ctx, &request{format: queuestate.V4, op: op})
}

// readTasks returns the tasks on disk that have some offsets, and the offsets that have none.
func (s *server) readTasks(ctx context.Context, shelf shelfView, offsets []storage.Offset) (found []queuestate.Task, missing []storage.Offset, _ error) {
	missing = slices.Sorted(slices.Values(offsets))
	for size := 0; len(missing) > 0; {
		at, err := s.findOnShelf(ctx, shelf, missing)
		if err != nil || at.Due == 0 {
			return found, missing, err
		}

		// Jobs that were postponed together are close to each other.
		tasks, err := s.readShelfAt(ctx, shelf.Shelf, at, len(missing))
		if err != nil {
			return nil, nil, err
		}
		for _, t := range tasks {
			if i, wanted := slices.BinarySearch(missing, t.Offset); wanted && !shelf.obsolete(t.Slot) {
				missing = slices.Delete(missing, i, i+1)
				found = append(found, t)
				size += len(t.Body)
			}
			shelf.Cursor = t.Slot
		}

		if size > queuestate.MaxBody { // retryOps asks for less
			return nil, nil, queuestate.ErrMalformed
		}
	}
	return found, nil, nil
}
