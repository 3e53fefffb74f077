package queue

import (
	"context"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/topic/internal/lease"
)

// maxHandling is how long Run extends a lease, so that a handler that hangs does
// not keep its record for ever.
const maxHandling = time.Hour

// Run is one worker: it calls handle for one message at a time, on the calling
// goroutine. Call it from several goroutines or nodes for more workers. Workers
// on one node share their quorum writes. No message is leased ahead of its worker.
//
// If handle returns nil, the message is acknowledged. If it returns an error or
// panics, that is logged and the message is retried after a delay that doubles
// from 1 second to 1 minute. handle may instead call Nack or Reject and return nil.
//
// Run extends the lease while handle runs, for an hour or Config.Visibility,
// whichever is longer. handle's context ends after that time, when the lease is
// found to be lost, when ctx ends and when the node closes. An error returned
// after ctx has ended does not count as an attempt.
//
// Run finishes the current message and returns when Receive would fail, with that
// error. If ctx ended, the error matches ctx.Err().
func (q *Queue) Run(ctx context.Context, handle func(context.Context, Message) error) error {
	if handle == nil {
		return invalid("handle", nil, "a function")
	}
	var next []Message // leased along with the last acknowledgement
	for {
		if len(next) == 0 {
			var err error
			if next, err = q.Receive(ctx, 1); err != nil {
				return err
			}
		}
		next = q.finish(ctx, next[0], q.process(ctx, next[0], handle))
	}
}

func (q *Queue) process(ctx context.Context, m Message, handle func(context.Context, Message) error) error {
	if err := q.service.check(ctx); err != nil {
		return err
	}
	env := &q.service.env
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	running, stop := context.WithCancel(env.Life)
	defer stop()
	defer context.AfterFunc(running, func() { cancel(context.Cause(running)) })()
	// Most handlers return before the first extension, and need no goroutine.
	defer env.Clock.AfterFunc(q.extendEvery(), func() {
		q.service.host.Go(func() { cancel(q.keepAlive(running, m)) })
	}).Stop()
	return q.service.handler.Do(func() error { return handle(ctx, m) })
}

func (q *Queue) extendEvery() time.Duration { return duration(q.settings.Visibility) / 3 }

// keepAlive extends m's lease, starting when the first extension is due, and
// returns the reason it stopped.
func (q *Queue) keepAlive(ctx context.Context, m Message) error {
	c, visibility := q.service.env.Clock, duration(q.settings.Visibility)
	ctx, cancel := clock.WithTimeout(ctx, c, max(maxHandling, visibility)-q.extendEvery())
	defer cancel()
	for {
		if err := q.Extend(ctx, visibility, m); refused(err) {
			return err
		}
		if err := clock.Sleep(ctx, c, q.extendEvery(), nil); err != nil {
			return err
		}
	}
}

// finish settles m according to its handler's result. If it is the turn of m's
// partition, the write that acknowledges m also leases the next message.
func (q *Queue) finish(ctx context.Context, m Message, failure error) (next []Message) {
	env := &q.service.env
	warn := func(text string, err error) {
		if env.Life.Err() == nil {
			env.Logger.Warn(text, zap.String("topic", q.topic), zap.String("queue", q.settings.Name), zap.Uint32("partition", m.Partition),
				zap.Int64("offset", int64(m.Offset)), zap.Int("attempt", m.Attempt), zap.Error(err))
		}
	}
	kind, delay, limit := lease.Ack, time.Duration(0), 0
	if failure != nil && ctx.Err() != nil {
		kind = lease.Release
	} else if failure != nil {
		kind, delay = lease.Nack, backoff.Nth(min(m.Attempt-1, 6), time.Second, time.Minute)
		warn("queue handler failed", failure)
	} else if ctx.Err() == nil {
		if _, ok := q.pick(1, int(m.Partition)); ok {
			limit = 1
		}
	}
	ctx, cancel := clock.WithTimeout(context.WithoutCancel(ctx), env.Clock, env.CallTimeout)
	defer cancel()
	op := lease.Op{Kind: kind, Queue: q.id, Wait: millis(delay), Items: []lease.Item{m.Receipt.item}}
	_, next, err := q.settleIn(ctx, m.Partition, op, limit)
	if err != nil {
		warn("could not settle a queue message; it may be delivered again", err)
	}
	return next
}
