package queue

import (
	"context"
	"slices"

	"github.com/stelelog/stele/internal/codec"
	"github.com/stelelog/stele/internal/feature/queue/lanes"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/queue"
)

// Explain implements stele.Queue.Explain.
func (q *Queue) Explain(ctx context.Context, partition uint32, offset storage.Offset) (e queue.Explanation, err error) {
	defer func() {
		err = unchanged(err)
		q.annotate(&err, "explain a job of")
	}()

	if offset < 0 {
		return e, invalid.Field("offset", offset, "0 or more")
	}
	if err := q.service.check(ctx); err != nil {
		return e, err
	}
	if err := q.service.require(ctx, since.FlowControl); err != nil {
		return e, err
	}
	if err := q.checkPartition(ctx, partition); err != nil {
		return e, err
	}

	op := queuestate.Op{Kind: kindExplain, Queue: q.id, Items: []queuestate.Item{{Offset: offset}}}
	response, err := q.service.callIn(ctx, queuestate.V6, q.partition(partition), op)
	if err != nil {
		return e, err
	}

	d := newDecoder(response)
	e = queue.Explanation{Reason: queue.Reason(d.String(64)), Behind: queuestate.ReadOffset(d)}
	return e, d.End()
}

// serveExplain serves kindExplain.
func (s *server) serveExplain(ctx context.Context, op queuestate.Op) ([]byte, error) {
	if len(op.Items) != 1 {
		return nil, queuestate.ErrMalformed
	}
	if err := s.leader.Barrier(ctx); err != nil {
		return nil, err
	}

	e, err := s.explain(ctx, op.Queue, op.Items[0].Offset)
	return codec.AppendUvarints(codec.AppendBytes(nil, string(e.Reason)), e.Behind), err
}

func (s *server) explain(ctx context.Context, id queuestate.Token, o storage.Offset) (e queue.Explanation, _ error) {
	var (
		def   queuestate.Definition
		place queuestate.Place
		shelf shelfView
	)
	err := s.viewQueue(id, func(q *queuestate.Queue, start, end storage.Offset) {
		def = q.Definition
		place, _ = q.Place(o)
		if e.Reason = reasonInState(q, o, start, end); q.MayBeOnDisk(o) {
			shelf = shelfOf(q)
		}
	})
	if err == nil && shelf.ID != 0 {
		var at queuestate.Slot
		if at, err = s.findOnShelf(ctx, shelf, []storage.Offset{o}); at.Due != 0 {
			e.Reason = queue.WaitsForRetry
		}
	}
	if err != nil || !slices.Contains([]queue.Reason{queue.WaitsForRetry, queue.WaitsForWorker}, e.Reason) {
		return e, err
	}

	label := lanes.Label{Offset: o}
	if place == queuestate.Undelivered {
		labels, _, err := s.readLabels(&def, o, o+1, nil)
		if err != nil || labels[0].Foreign {
			return queue.Explanation{Reason: queue.NotWaiting}, err
		}
		label = labels[0]
	}
	if def.Paused {
		return queue.Explanation{Reason: queue.WaitsForResume}, nil
	}

	s.awaitIndex(ctx, id, o+1)
	err = s.viewQueue(id, func(q *queuestate.Queue, _, _ storage.Offset) {
		if !q.Flows() {
			return
		}

		e.Reason = queue.WaitsForLeader
		f := s.flows.all()[id]
		f.use(q, func() {
			f.sweep(q)
			unread := !f.usable() || (!f.index.Has(o) && (place != queuestate.Undelivered || o >= f.scanned))
			e = f.index.Explain(label, unread, f.now())
		})
	})
	return e, err
}

// reasonInState returns what the state alone says of a job. A postponed job looks like a finished one.
func reasonInState(q *queuestate.Queue, o, start, end storage.Offset) queue.Reason {
	switch place, _ := q.Place(o); {
	case place == queuestate.Running:
		return queue.WaitsForResult
	case place == queuestate.Resting:
		return queue.WaitsForRetry
	case place == queuestate.Ready, place == queuestate.Undelivered && o >= start && o < end && !q.HasTombstone(o):
		return queue.WaitsForWorker
	case q.Failing(o):
		return queue.WaitsForDeadLetter
	}
	return queue.NotWaiting
}
