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

	"github.com/stelelog/stele/internal/engine/machine/queuestate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/raftlog"
)

// Ack marks messages as done. When it returns nil, a quorum has synced that they
// are settled, and only Replay delivers them again. If a response was lost, Ack
// accepts a record that it then finds settled, even by another worker; below cluster
// version 6, also one that another worker has postponed to disk.
//
// Ack, Nack, Snooze, Extend and Reject succeed even after a lease has expired, unless the
// record was leased again or that was its last attempt, whose expiry dead-letters it.
// They skip such messages, act on the others, and then return ErrStaleReceipt. They
// retry across changes of leader until ctx ends, or for about the node's CallTimeout
// if it has no deadline. After a lost response, ErrStaleReceipt has the outcome Unknown.
func (q *Queue) Ack(ctx context.Context, messages ...Message) (err error) {
	defer q.annotate(&err, "ack in")
	return q.settle(ctx, queuestate.Ack, 0, messages)
}

// Nack returns messages to the queue, to be delivered again after delay, from 0
// to 7 days. A message on its last attempt is dead-lettered at once. While the node
// refuses writes because it shuts down or leaves its cluster, the attempt does not count.
func (q *Queue) Nack(ctx context.Context, delay time.Duration, messages ...Message) (err error) {
	defer q.annotate(&err, "nack in")
	if err := checkWait("delay", delay, 0); err != nil {
		return err
	}
	return q.settle(ctx, q.service.nackKind(q.service.stop.Reason() != nil), delay, messages)
}

// AckReceipts is Ack for a caller that has kept only the messages' receipts.
func (q *Queue) AckReceipts(ctx context.Context, receipts ...Receipt) error {
	return q.Ack(ctx, messagesOf(receipts)...)
}

// NackReceipts is Nack for a caller that has kept only the messages' receipts.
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

// Snooze is like Nack, but the delivery does not count as an attempt, so it never dead-letters a
// message. It needs cluster version 6.
func (q *Queue) Snooze(ctx context.Context, delay time.Duration, messages ...Message) (err error) {
	defer q.annotate(&err, "snooze in")
	if err := checkWait("delay", delay, 0); err != nil {
		return err
	}
	if err := q.service.require(ctx, queuestate.V3); err != nil {
		return err
	}
	return q.settle(ctx, queuestate.Snooze, delay, messages)
}

// Extend makes the messages' leases last at least d from now, from 100 ms to 7 days.
func (q *Queue) Extend(ctx context.Context, d time.Duration, messages ...Message) (err error) {
	defer q.annotate(&err, "extend in")
	if err := checkWait("extension", d, minVisibility); err != nil {
		return err
	}
	return q.settle(ctx, queuestate.Extend, d, messages)
}

// Reject gives up on messages. They appear in the dead-letter topic shortly after.
// If the queue has none, Reject returns a *metastore.InvalidError.
func (q *Queue) Reject(ctx context.Context, messages ...Message) (err error) {
	defer q.annotate(&err, "reject in")
	if q.service.format() < queuestate.V2 && q.settings.DeadLetter == "" {
		return errNoDeadLetter()
	}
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
		r := &messages[i].Receipt
		if r.partition.Incarnation != q.home.Incarnation {
			return invalid.Field(fmt.Sprintf("messages[%d].Receipt", i), "empty or of another topic", "a receipt from this queue")
		}
		items[r.partition.Index] = append(items[r.partition.Index], r.item)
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
		r.verdicts, r.err = q.service.host.Call(ctx, newRequest(q.service.format(), q.partition(p), 0, op))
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
		!slices.Contains(verdicts, queuestate.Gone) || q.service.newest() < queuestate.V3 {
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
