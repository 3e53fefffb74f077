package producer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/engine/batch"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

// cancel ends a call whose context has ended.
func (q *queue) cancel(ctx context.Context, c *call) {
	q.mu.Lock()
	q.unlock(q.cancelLocked(nil, ctx, c))
}

func (q *queue) cancelLocked(out []completion, ctx context.Context, c *call) []completion {
	var err error
	var passed []completion
	switch c.state {
	case callWaiting:
		passed = q.leaveLocked(c)
		err = q.notTakenLocked(ctx.Err())
	case callClaimed:
		c.batch.calls[c.place] = nil
		if q.withdrawLocked(c) {
			err = q.notTakenLocked(ctx.Err())
			break
		}
		err = request.Wrap(fmt.Sprintf("the records for %v were sent but not acknowledged",
			q.at()), q.withReasonLocked(raftlog.UnknownCause(ctx)))
	default: // it has its result already
		return out
	}

	c.state = callEnded
	return append(append(out, completion{c, result{record.NoOffset, err}}), passed...)
}

// leaveLocked removes a call from anywhere in the queue, and returns the markers of Flush that were
// waiting only for it.
func (q *queue) leaveLocked(c *call) []completion {
	q.mu.calls[c.place-q.mu.dequeued] = nil
	q.dequeueLocked(0)
	q.waiting.Add(-int64(c.size))
	q.p.buffer.release(c.size)
	return q.passLocked(nil)
}

// WithdrawOnCancel makes the cancellation of a context end p's asynchronous calls too, as it ends blocking
// ones. It is for a caller that waits for its callbacks, and must precede the first call.
func (p *Producer) WithdrawOnCancel() { p.withdrawsOnCancel = true }

// A callLimit says when an asynchronous call ends without a result. At most one field is set, and the
// zero value never ends a call.
type callLimit struct {
	deadline time.Time
	done     <-chan struct{} // stands for a context, which need not be comparable
}

// limitOf returns the limit of an asynchronous call. Only the deadline counts, because the context of
// a request is canceled as soon as its handler returns.
func (p *Producer) limitOf(ctx context.Context) callLimit {
	if p.withdrawsOnCancel {
		return callLimit{done: ctx.Done()}
	}
	if deadline, ok := ctx.Deadline(); ok {
		return callLimit{deadline: deadline}
	}
	return callLimit{}
}

// watches tracks the limits of a queue's asynchronous calls. Calls with the same limit
// share one watch, because context.AfterFunc costs more than all other work for a small record.
// It is guarded by the queue's lock.
type watches struct {
	by map[callLimit]*watch
	// idle is a watch without calls, kept because the next record probably has the same limit.
	idle *watch
}

// A watch cancels the asynchronous calls that have one limit.
type watch struct {
	limit callLimit
	ctx   context.Context // ends at the limit
	stop  func()

	// The calls whose results have not been delivered form a list, so that canceling them visits no other call.
	oldest, newest *call
}

func (w *watch) add(c *call) {
	c.watch = w
	c.older = w.newest
	if w.newest != nil {
		w.newest.newer = c
	} else {
		w.oldest = c
	}
	w.newest = c
}

func (w *watch) remove(c *call) {
	if c.older != nil {
		c.older.newer = c.newer
	} else {
		w.oldest = c.newer
	}

	if c.newer != nil {
		c.newer.older = c.older
	} else {
		w.newest = c.older
	}

	c.watch = nil
	c.older = nil
	c.newer = nil
}

// newWatch starts to watch the limit of a call with the context ctx.
func (q *queue) newWatch(ctx context.Context, limit callLimit) *watch {
	release := func() {}
	if limit.done == nil {
		ctx, release = context.WithDeadline(context.Background(), limit.deadline)
	}

	w := &watch{limit: limit, ctx: ctx}
	unbind := context.AfterFunc(ctx, func() { q.cancelAll(w) })
	w.stop = func() {
		unbind()
		release()
	}
	return w
}

// watchLocked arranges for c, which is about to be queued, to be canceled at its limit.
func (q *queue) watchLocked(ctx context.Context, limit callLimit, c *call) {
	ws := &q.mu.watches
	w := ws.by[limit]
	if w == nil {
		ws.endIdle()
		w = q.newWatch(ctx, limit)
		if ws.by == nil {
			ws.by = map[callLimit]*watch{}
		}
		ws.by[limit] = w
	}

	if ws.idle == w {
		ws.idle = nil
	}
	w.add(c)
}

// unwatchLocked notes that a call has ended.
func (q *queue) unwatchLocked(c *call) {
	w := c.watch
	if w == nil {
		return
	}
	w.remove(c)
	ws := &q.mu.watches
	if w.oldest != nil || ws.by[w.limit] != w { // its limit has passed
		return
	}

	ws.endIdle()
	ws.idle = w
	if q.mu.ended != nil {
		ws.endIdle()
	}
}

// endIdle ends the watch that has no calls left, if any.
func (ws *watches) endIdle() {
	if w := ws.idle; w != nil {
		w.stop()
		delete(ws.by, w.limit)
		ws.idle = nil
	}
}

// cancelAll cancels the calls whose limit has passed, in order.
func (q *queue) cancelAll(w *watch) {
	q.mu.Lock()
	ws := &q.mu.watches
	if ws.idle == w {
		ws.idle = nil
	}
	if ws.by[w.limit] == w { // a later call with this limit needs a new watch
		delete(ws.by, w.limit)
	}

	// The calls stay in the list until unlock delivers their results.
	var out []completion
	for c := w.oldest; c != nil; c = c.newer {
		out = q.cancelLocked(out, w.ctx, c)
	}
	q.unlock(out)
}

// diskRejection is a queue's last rejection by a full disk. It outlives the error
// of the last attempt, because a leader with a full disk also rejects records
// while it looks for a successor.
type diskRejection struct {
	err *raftlog.DiskFullError
	at  time.Time
}

// noteDiskFullLocked records err if it is a rejection by a full disk.
func (q *queue) noteDiskFullLocked(err error) {
	if full, ok := errors.AsType[*raftlog.DiskFullError](err); ok {
		q.mu.rejection = diskRejection{full, time.Now()}
	}
}

// diskFullLocked reports whether a full disk is what holds the queue up.
func (q *queue) diskFullLocked() bool {
	r := q.mu.rejection
	return r.err != nil && time.Since(r.at) < max(q.p.env.CallTimeout, 2*backoff.MaxRequest)
}

// withReasonLocked adds to err why the last attempt failed, if one has.
func (q *queue) withReasonLocked(err error) error {
	if q.diskFullLocked() {
		return q.withDiskFullLocked(err)
	}
	return request.WithReason(err, q.mu.last)
}

// withDiskFullLocked adds the queue's *DiskFullError, if any, to err without
// changing the outcome.
func (q *queue) withDiskFullLocked(err error) error {
	if !q.diskFullLocked() || errors.As(err, new(*raftlog.DiskFullError)) {
		return err
	}
	return fmt.Errorf("%w: %w", err, wire.WithoutOutcome(q.mu.rejection.err))
}

// withdrawLocked takes a canceled call out of a batch that waits for disk space,
// and reports whether its records will certainly never be appended. The batch is
// rewritten by dropWithdrawnLocked before it is sent again.
func (q *queue) withdrawLocked(c *call) bool {
	inDoubt := slices.ContainsFunc(q.mu.batches, func(b *pendingBatch) bool { return b.inFlight || b.unknown })

	// A batch that may have been appended must keep its records and sequence numbers, and so must those around it.
	if inDoubt || !q.mu.recovering || !q.diskFullLocked() || (c.share != nil && c.share.inDoubt) {
		if c.share != nil {
			c.share.inDoubt = true
		}
		return false
	}

	b := c.batch
	if b.withdrawn == nil {
		b.withdrawn = make([]bool, len(b.calls))
	}
	b.withdrawn[c.place] = true
	b.count -= b.counts[c.place]
	b.size -= c.size
	q.p.buffer.release(c.size)
	return true
}

func (q *queue) hasWithdrawnLocked() bool {
	return slices.ContainsFunc(q.mu.batches, func(b *pendingBatch) bool { return b.withdrawn != nil })
}

// dropWithdrawnLocked removes the records of canceled and denied calls, and closes the gaps they leave in the
// sequence.
func (q *queue) dropWithdrawnLocked(out []completion) []completion {
	if !q.hasWithdrawnLocked() {
		return out
	}

	if front := q.mu.batches[0]; front.numbered && q.mu.identity.id != 0 {
		q.renumberLocked(front.first)
	}

	for _, b := range slices.Clone(q.mu.batches) {
		switch {
		case b.withdrawn == nil:
		case b.count == 0:
			out = q.removeLocked(out, b, record.NoOffset, nil)
		default:
			if err := q.reencode(b); err != nil {
				return q.endLocked(out, err)
			}
		}
	}
	return out
}

// reencode encodes b without the records of its withdrawn calls.
func (q *queue) reencode(b *pendingBatch) error {
	builders := q.p.env.Builders
	builder := builders.Get(q.p.env.Clock.Now())
	records := builders.GetRecords()
	defer builders.Put(builder)
	defer builders.PutRecords(records)

	old := batch.Of(b.data)
	records.Reset(old)
	for i, withdrawn := range b.withdrawn {
		for range b.counts[i] {
			if records.Next() && !withdrawn {
				builder.Append(records.Record())
			}
		}
		if withdrawn {
			b.counts[i] = 0
		}
	}

	b.data = builder.Build(batch.Info{Incarnation: q.Incarnation, Codec: q.p.cfg.Codec, Producer: old.Producer()})
	if q.queueKind != plainQueue {
		b.data = withTerms(b.data, b.terms)
	}
	b.withdrawn = nil
	b.handedOff = false
	return records.Err()
}
