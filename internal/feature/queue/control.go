package queue

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/storage"
)

// Pause implements stele.Queue.Pause.
func (q *Queue) Pause(ctx context.Context) (err error) {
	defer q.annotate(&err, "pause")
	return q.setPaused(ctx, queuestate.Pause)
}

// Resume implements stele.Queue.Resume.
func (q *Queue) Resume(ctx context.Context) (err error) {
	defer q.annotate(&err, "resume")
	return q.setPaused(ctx, queuestate.Unpause)
}

func (q *Queue) setPaused(ctx context.Context, kind queuestate.Kind) error {
	if err := q.service.check(ctx); err != nil {
		return err
	}
	if _, err := q.service.change(ctx, q.home, queuestate.Op{Kind: kind, Queue: q.id}); err != nil {
		return err
	}
	return q.service.awaitSynced(ctx, q.home)
}

// Cancel implements stele.Queue.Cancel.
func (q *Queue) Cancel(ctx context.Context, partition uint32, offset storage.Offset) (_ bool, err error) {
	defer q.annotate(&err, "cancel in")
	if offset < 0 {
		return false, invalid.Field("offset", offset, "0 or more")
	}
	if err := q.service.check(ctx); err != nil {
		return false, err
	}
	if err := q.checkPartition(ctx, partition); err != nil {
		return false, err
	}

	op := queuestate.Op{Kind: queuestate.Cancel, Queue: q.id, Items: []queuestate.Item{{Offset: offset}}}
	verdicts, err := q.service.change(ctx, q.partition(partition), op)
	return err == nil && bytes.Equal(verdicts, []byte{queuestate.Valid}), err
}

// checkPartition returns an error if the queue's topic exists and lacks a partition.
func (q *Queue) checkPartition(ctx context.Context, p uint32) error {
	if p < uint32(q.service.knownPartitions(q.home)) {
		return nil
	}
	n, err := q.service.partitions(ctx, q.home)
	if err != nil || p < uint32(n) {
		return err
	}
	if _, err := q.service.call(ctx, q.home, queuestate.Op{Kind: kindList}); err != nil { // as for a deleted topic
		return unchanged(err)
	}
	return invalid.Field("partition", p, fmt.Sprint("0 to ", n-1))
}

// cancel serves queuestate.Cancel. If the job may be on disk, it first looks for it there.
func (s *server) cancel(ctx context.Context, op queuestate.Op) ([]byte, error) {
	if len(op.Items) != 1 {
		return nil, queuestate.ErrMalformed
	}
	if err := s.leader.Barrier(ctx); err != nil {
		return nil, err
	}

	// The search would not find a job that this very request has canceled.
	var applied bool
	s.view(func(st *queuestate.State) { applied = st.Applied(op) })
	if applied {
		return []byte{queuestate.Valid}, nil
	}

	var shelf shelfView
	err := s.viewQueue(op.Queue, func(q *queuestate.Queue, _, _ storage.Offset) {
		if q.MayBeOnDisk(op.Items[0].Offset) {
			shelf = shelfOf(q)
		}
	})

	// The job's place on disk comes from the search below, never from the caller.
	op.Wait = 0
	op.Token = queuestate.Token{}
	if err == nil && shelf.ID != 0 {
		var at queuestate.Slot
		if at, err = s.findOnShelf(ctx, shelf, []storage.Offset{op.Items[0].Offset}); err == nil && at.Due == 0 {
			return []byte{queuestate.Gone}, nil
		}
		op.Token.Sequence = shelf.ID
		op.Wait = at.Due
	}
	if err != nil {
		return nil, unchanged(err)
	}

	return s.answer(ctx, &request{format: queuestate.V3, op: op})
}

// recheck serves kindRecheck. Its verdicts are Gone, or Stale for a record that is yet to be delivered again.
func (s *server) recheck(ctx context.Context, op queuestate.Op) ([]byte, error) {
	if err := s.leader.Barrier(ctx); err != nil {
		return nil, err
	}

	var shelf shelfView
	var offsets []storage.Offset
	waiting := map[storage.Offset]bool{}
	err := s.viewQueue(op.Queue, func(q *queuestate.Queue, _, _ storage.Offset) {
		shelf = shelfOf(q)
		for _, item := range op.Items {
			waiting[item.Offset] = q.Has(item.Offset)
			if q.MayBeOnDisk(item.Offset) {
				offsets = append(offsets, item.Offset)
			}
		}
	})

	slices.Sort(offsets)
	for more := len(offsets) > 0; more && err == nil; {
		shelf.Cursor, err = s.findOnShelf(ctx, shelf, offsets)
		if more = shelf.Cursor.Due != 0; more {
			waiting[shelf.Cursor.Offset] = true
		}
	}
	if err != nil {
		return nil, unchanged(err)
	}

	verdicts := bytes.Repeat([]byte{queuestate.Gone}, len(op.Items))
	for i, item := range op.Items {
		if waiting[item.Offset] {
			verdicts[i] = queuestate.Stale
		}
	}
	return verdicts, nil
}
