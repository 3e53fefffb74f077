package producer

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/batch"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/wire"
	"github.com/stelelog/stele/topic/record"
)

// giveUp ends a call whose context has ended.
func (l *queue) giveUp(ctx context.Context, c *call) {
	l.mu.Lock()
	l.unlock(l.giveUpLocked(nil, ctx, c))
}

func (l *queue) giveUpLocked(out []ending, ctx context.Context, c *call) []ending {
	var err error
	var passed []ending
	switch c.state {
	case callWaiting:
		passed = l.leaveLocked(c)
		err = l.notTakenLocked(ctx.Err())
	case callClaimed:
		c.batch.calls[c.place] = nil
		if l.withdrawLocked(c) {
			err = l.notTakenLocked(ctx.Err())
			break
		}
		err = request.Wrap(fmt.Sprintf("the records for %v were sent and not answered", l.at()), l.withDiskFullLocked(raftlog.UnknownCause(ctx)))
	default:
		return out
	}
	c.state = callEnded
	return append(append(out, ending{c, ended{record.NoOffset, err}}), passed...)
}

// leaveLocked takes a call out of the queue, from wherever it is, and returns
// the marks that waited for it alone.
func (l *queue) leaveLocked(c *call) []ending {
	l.mu.queue[c.place-l.mu.gone] = nil
	l.dequeueLocked(0)
	l.waiting.Add(-int64(c.size))
	l.p.room.give(c.size)
	return l.passLocked(nil)
}

// watches has a lane hear of the ends of the contexts of its async calls: once for
// all calls of a context, since many records share one, and to hear of it for
// each costs more than all else that is done for a small record. Guarded by the
// lane's lock.
type watches struct {
	// By what closes when the context ends: contexts need not be comparable.
	by map[<-chan struct{}]*watch
	// idle is one that no call has: it is kept until there is another one, since
	// the next record is likely to have the same context.
	idle *watch
}

// watch is one context.
type watch struct {
	ctx   context.Context
	done  <-chan struct{}
	calls int // that have not ended, or whose end nobody was told of yet
	stop  func() bool
}

// watchLocked has the lane give up a call, which is to be queued, when ctx ends.
func (l *queue) watchLocked(ctx context.Context, done <-chan struct{}, c *call) {
	ws := &l.mu.watches
	w := ws.by[done]
	if w == nil {
		ws.endIdle()
		w = &watch{ctx: ctx, done: done}
		w.stop = context.AfterFunc(ctx, func() { l.giveUpAll(w) })
		if ws.by == nil {
			ws.by = map[<-chan struct{}]*watch{}
		}
		ws.by[done] = w
	}
	if ws.idle == w {
		ws.idle = nil
	}
	w.calls++
	c.watch = w
}

// unwatchLocked notes that a call has ended.
func (l *queue) unwatchLocked(c *call) {
	w := c.watch
	if w == nil {
		return
	}
	c.watch = nil
	ws := &l.mu.watches
	if w.calls--; w.calls > 0 || ws.by[w.done] != w { // its context has ended
		return
	}
	ws.endIdle()
	ws.idle = w
	if l.mu.ended != nil {
		ws.endIdle()
	}
}

// endIdle forgets the context that no call has.
func (ws *watches) endIdle() {
	if w := ws.idle; w != nil {
		w.stop()
		delete(ws.by, w.done)
		ws.idle = nil
	}
}

// giveUpAll ends all calls whose context has ended, in their order.
func (l *queue) giveUpAll(w *watch) {
	l.mu.Lock()
	ws := &l.mu.watches
	if ws.idle == w {
		ws.idle = nil
	}
	if ws.by[w.done] == w { // it tells nothing to a call that is only about to be queued
		delete(ws.by, w.done)
	}
	var out []ending
	for _, b := range l.mu.flight {
		for _, c := range b.calls {
			if c != nil && c.watch == w {
				out = l.giveUpLocked(out, w.ctx, c)
			}
		}
	}
	// Calls leave the queue while it is looked through; their places stay, empty.
	for _, c := range l.mu.queue {
		if c != nil && c.watch == w {
			out = l.giveUpLocked(out, w.ctx, c)
		}
	}
	l.unlock(out)
}

// diskRejection is a lane's last rejection by a full disk. It outlives the error
// of the last attempt, because a leader with a full disk also rejects records
// while it looks for a successor.
type diskRejection struct {
	err *raftlog.DiskFullError
	at  time.Time
}

// noteDiskFullLocked records err if it is a rejection by a full disk.
func (l *queue) noteDiskFullLocked(err error) {
	if full, ok := errors.AsType[*raftlog.DiskFullError](err); ok {
		l.mu.rejection = diskRejection{full, l.p.env.Clock.Now()}
	}
}

// diskFullLocked reports whether a full disk is what holds the lane up.
func (l *queue) diskFullLocked() bool {
	r := l.mu.rejection
	return r.err != nil && l.p.env.Clock.Now().Sub(r.at) < max(l.p.env.CallTimeout, 2*backoff.MaxRequest)
}

// withDiskFullLocked adds the lane's *DiskFullError, if any, to err without
// changing the outcome.
func (l *queue) withDiskFullLocked(err error) error {
	if !l.diskFullLocked() || errors.As(err, new(*raftlog.DiskFullError)) {
		return err
	}
	return fmt.Errorf("%w: %w", err, wire.WithoutOutcome(l.mu.rejection.err))
}

// withdrawLocked takes a canceled call out of a batch that waits for disk space,
// and reports whether its records will certainly never be appended. The batch is
// rewritten by dropWithdrawnLocked before it is sent again.
func (l *queue) withdrawLocked(c *call) bool {
	inDoubt := slices.ContainsFunc(l.mu.flight, func(b *pendingBatch) bool { return b.flying || b.unknown })
	if inDoubt || !l.mu.recovering || !l.diskFullLocked() || c.share != nil && c.share.inDoubt {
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
	l.p.room.give(c.size)
	return true
}

// dropWithdrawnLocked removes the records of withdrawn calls and closes the gaps
// they leave in the sequence.
func (l *queue) dropWithdrawnLocked(out []ending) []ending {
	if !slices.ContainsFunc(l.mu.flight, func(b *pendingBatch) bool { return b.withdrawn != nil }) {
		return out
	}
	if front := l.mu.flight[0]; front.numbered && l.mu.identity.id != 0 {
		l.renumberLocked(front.first)
	}
	for _, b := range slices.Clone(l.mu.flight) {
		switch {
		case b.withdrawn == nil:
		case b.count == 0:
			out = l.removeLocked(out, b, record.NoOffset, nil)
		default:
			if err := l.reencode(b); err != nil {
				return l.endLocked(out, err)
			}
		}
	}
	return out
}

// reencode encodes b without the records of its withdrawn calls.
func (l *queue) reencode(b *pendingBatch) error {
	builders := l.p.env.Builders
	builder, records := builders.Get(l.p.env.Clock.Now()), builders.GetRecords()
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
	b.data = builder.Build(batch.Info{Incarnation: l.Incarnation, Codec: l.p.cfg.Codec, Producer: old.Producer()})
	b.withdrawn, b.given = nil, false
	return records.Err()
}
