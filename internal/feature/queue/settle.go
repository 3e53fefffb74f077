package queue

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/feature/queue/job"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/raftlog"
)

// Ack implements stele.Queue.Ack.
func (q *Queue) Ack(ctx context.Context, messages ...Message) (err error) {
	defer q.annotate(&err, "ack in")
	return q.settle(ctx, queuestate.Ack, 0, messages)
}

// Nack implements stele.Queue.Nack.
func (q *Queue) Nack(ctx context.Context, delay time.Duration, messages ...Message) (err error) {
	defer q.annotate(&err, "nack in")
	delay = max(delay, 0) // as from time.Until, for a time that has passed
	if err := job.CheckWait("delay", delay, 0); err != nil {
		return err
	}
	if q.service.stop.Reason() != nil { // the stop may be the cause, so the attempt does not count
		return q.settle(ctx, queuestate.Snooze, delay, messages)
	}
	return q.settle(ctx, queuestate.Nack, delay, messages)
}

// AckReceipts implements stele.Queue.AckReceipts.
func (q *Queue) AckReceipts(ctx context.Context, receipts ...Receipt) error {
	return q.Ack(ctx, messagesOf(receipts)...)
}

// NackReceipts implements stele.Queue.NackReceipts.
func (q *Queue) NackReceipts(ctx context.Context, delay time.Duration, receipts ...Receipt) error {
	return q.Nack(ctx, delay, messagesOf(receipts)...)
}

func messagesOf(receipts []Receipt) []Message {
	messages := make([]Message, len(receipts))
	for i, r := range receipts {
		messages[i].Receipt = r
	}
	return messages
}

// Snooze implements stele.Queue.Snooze.
func (q *Queue) Snooze(ctx context.Context, delay time.Duration, messages ...Message) (err error) {
	defer q.annotate(&err, "snooze in")
	delay = max(delay, 0) // as from time.Until, for a time that has passed
	if err := job.CheckWait("delay", delay, 0); err != nil {
		return err
	}
	if err := q.service.check(ctx); err != nil {
		return err
	}
	return q.settle(ctx, queuestate.Snooze, delay, messages)
}

// Extend implements stele.Queue.Extend.
func (q *Queue) Extend(ctx context.Context, d time.Duration, messages ...Message) (err error) {
	defer q.annotate(&err, "extend in")
	if err := job.CheckWait("extension", d, minVisibility); err != nil {
		return err
	}
	return q.settle(ctx, queuestate.Extend, d, messages)
}

// Reject implements stele.Queue.Reject.
func (q *Queue) Reject(ctx context.Context, messages ...Message) (err error) {
	defer q.annotate(&err, "reject in")
	if err = q.settle(ctx, queuestate.Reject, 0, messages); errors.Is(err, queuestate.ErrNoDeadLetter) && refused(err) {
		return errNoDeadLetter()
	}
	return err
}

func (q *Queue) settle(ctx context.Context, kind queuestate.Kind, wait time.Duration, messages []Message) error {
	if err := q.service.check(ctx); err != nil {
		return err
	}

	items := map[uint32][]queuestate.Item{}
	for i := range messages {
		r := job.Receipt(messages[i].Receipt)
		if r.Partition().Incarnation != q.home.Incarnation {
			return invalid.Field(fmt.Sprintf("messages[%d].Receipt", i), "empty or of another topic", "a receipt from this queue")
		}
		p := r.Partition().Index
		items[p] = append(items[p], r.Item())

		if kind != queuestate.Ack && kind != queuestate.Extend {
			q.service.returns.Note(r)
		}
	}

	var stale, changed atomic.Int64
	var doubt atomic.Bool
	partitions := slices.Collect(maps.Keys(items))
	err := eachPartition(len(partitions), func(i uint32) error {
		for chunk := range slices.Chunk(items[partitions[i]], queuestate.MaxUnsettled) {
			found, _, err := q.settleIn(ctx, partitions[i], queuestate.Op{
				Kind:  kind,
				Queue: q.id,
				Wait:  millis(wait),
				Items: chunk,
			}, call{})
			if err == nil || unknown(err) {
				changed.Add(1)
			}
			if err != nil {
				return err
			}
			stale.Add(found.count)
			if found.inDoubt {
				doubt.Store(true)
			}
		}
		return nil
	})

	// A failure is not a definite refusal if some of the messages may have been settled.
	switch {
	case err != nil && changed.Load() > 0:
		return raftlog.Unknown(err)
	case err == nil && stale.Load() > 0:
		err = fmt.Errorf("%w for %d of %d messages", ErrStaleReceipt, stale.Load(), len(messages))
	}
	if doubt.Load() {
		return raftlog.Unknown(err)
	}
	return err
}

// staleReceipts are those that a partition did not accept.
type staleReceipts struct {
	count   int64
	inDoubt bool // an earlier attempt may have found them valid
}

// settleIn sends op to one partition and returns the stale receipts. The
// first attempt of an Ack is first, with the items of op.
func (q *Queue) settleIn(ctx context.Context, p uint32, op queuestate.Op, first call) (stale staleReceipts, leased []Message, _ error) {
	var r reply
	if op.Kind == queuestate.Ack {
		first.acks = op.Items
		r = q.exchange(ctx, p, &first, 0)
	}
	// An Ack is sent on its own only if the shared request had no effect and may be retried.
	if op.Kind != queuestate.Ack || (r.err != nil && !unknown(r.err) && !refused(r.err)) {
		r.verdicts, r.err = q.service.host.Call(ctx, newRequest(usualFormat, q.partition(p), arguments{}, op))
	}

	// After a lost response, no later error proves that nothing was settled.
	repeated := unknown(r.err)
	if repeated {
		if r.verdicts, r.err = q.repeat(ctx, p, op); r.err != nil {
			r.err = raftlog.Unknown(r.err)
		}
	}
	if r.err != nil {
		return stale, nil, r.err
	}

	// The lost attempt may itself have invalidated the receipts.
	for _, v := range r.verdicts {
		if v != queuestate.Valid && !(repeated && achieved(op.Kind, v)) {
			stale.count++
			stale.inDoubt = repeated
		}
	}
	return stale, r.messages, nil
}

// repeat sends op again after an attempt of unknown outcome. Where the verdict Gone would count as that
// attempt's success, it makes sure that another worker has not postponed the record to disk instead.
func (q *Queue) repeat(ctx context.Context, p uint32, op queuestate.Op) ([]byte, error) {
	verdicts, err := q.service.call(ctx, q.partition(p), op)
	if err != nil || achieved(op.Kind, queuestate.Gone) == achieved(op.Kind, queuestate.Stale) ||
		!slices.Contains(verdicts, queuestate.Gone) {
		return verdicts, err
	}

	again, err := q.service.callIn(ctx, queuestate.V3, q.partition(p), queuestate.Op{
		Kind:  kindRecheck,
		Queue: op.Queue,
		Items: op.Items,
	})
	if err != nil || len(again) != len(verdicts) {
		return nil, cmp.Or(err, queuestate.ErrMalformed)
	}
	for i, v := range verdicts {
		if v == queuestate.Gone {
			verdicts[i] = again[i]
		}
	}
	return verdicts, nil
}

// achieved reports whether a verdict is what an operation's own earlier attempt
// would have left behind.
func achieved(kind queuestate.Kind, verdict byte) bool {
	switch kind {
	case queuestate.Ack:
		return verdict == queuestate.Gone
	case queuestate.Reject, queuestate.GiveUp:
		return verdict != queuestate.Stale
	}
	return kind != queuestate.Extend
}
