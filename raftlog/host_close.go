package raftlog

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/storage"
)

// flushGroups is the maximum number of open groups for which Close writes a checkpoint, which
// syncs their logs one by one.
const flushGroups = 128

// Close shuts the host down gracefully. It resigns all leaderships concurrently (see
// Group.Resign), and waits for that until ctx ends, or for one election timeout per voter, plus
// two. It does not wait for hosts that are closing too. It then writes pending frames and, if that
// is cheap, a checkpoint that speeds up the next start. Remaining requests fail with ErrClosed,
// which matches ErrOutcomeUnknown for proposals already in a log and ErrRetry for the rest.
//
// When Close returns, all goroutines have exited and the host no longer writes to the store. It
// waits for any sync, apply or callback in progress, regardless of ctx. It is idempotent and
// may be called concurrently with Abort. It returns the result of Failed.
func (h *Host) Close(ctx context.Context) error {
	if h.Failed() == nil {
		h.resignAll(ctx)
		h.flush(ctx)
	}
	h.end(ctx.Err() == nil)
	return h.Failed()
}

// Abort stops the host like a crash, without transferring leadership or flushing. It waits for
// any sync, apply or callback in progress, and returns when all goroutines have exited. It is
// idempotent.
func (h *Host) Abort() {
	h.aborted.Store(true)
	h.end(false)
}

// resignAll resigns all leaderships of this host.
func (h *Host) resignAll(ctx context.Context) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	var waiting []*transfer
	voters := 0
	err := h.call(ctx, func() {
		h.loop.announceClose()
		for _, g := range h.loop.groups {
			if g.loop.leading {
				t := &transfer{done: make(chan error, 1), resign: true}
				voters = max(voters, len(g.loop.core.Status().Conf.Voters))
				h.loop.resign(g, nil, t)
				waiting = append(waiting, t)
			}
		}
	})
	if err != nil {
		return
	}

	limit := h.cfg.Tick * time.Duration(h.cfg.ElectionTicks+1) * time.Duration(voters+2)
	defer time.AfterFunc(limit, cancel).Stop()
	for _, t := range waiting {
		select {
		case <-t.done:
		case <-ctx.Done():
			return
		case <-h.loopDone:
			return
		}
	}
}

// flush writes all queued frames, including those that need no sync of their own.
func (h *Host) flush(ctx context.Context) {
	written := make(chan struct{})
	err := h.call(ctx, func() { h.loop.afterAll(func(error) { close(written) }) })
	if err == nil {
		_, _ = await(ctx, h, written)
	}
}

// end stops the loop and waits for all goroutines. The first caller decides whether to write a
// checkpoint, and later callers wait for it.
func (h *Host) end(flush bool) {
	if !h.ending.CompareAndSwap(false, true) {
		<-h.ended
		return
	}
	defer close(h.ended)

	close(h.stop)
	h.wg.Wait()

	if flush && !h.aborted.Load() && h.Failed() == nil {
		if err := h.loop.finalCheckpoint(); err != nil {
			h.cfg.Logger.Warn("cannot write a checkpoint at shutdown", zap.Error(err))
		}
	}
}

// exit fails all pending requests when the loop stops.
func (l *loop) exit() {
	defer close(l.h.loopDone)

	l.ticker.Stop()
	l.commitTimer.Stop()
	l.links.beat.Stop()
	l.shards.stop()
	close(l.journal.rounds)

	l.rest = l.h.mailbox.close()
	for i, s := range l.shards.all {
		for _, d := range append(s.due, l.rest.shards[i].due...) {
			l.callOne(d) // accepted callbacks must run, although their proposals will fail
		}
		l.rest.shards[i].refuse()
		if l.taken != nil {
			l.taken.shards[i].refuse()
		}
	}

	for _, g := range l.groups {
		g.applier.halt(ErrClosed)
		l.endWaiting(g, ErrClosed)
	}
	l.journal.filling.end(ErrClosed)
}

// refuse fails the proposals and reads that the loop has not processed.
func (b *shardInput) refuse() {
	for _, p := range b.proposals {
		if p == nil {
			continue
		}
		err := Retry(ErrClosed)
		if p.err != nil {
			err = p.err
		}
		p.end(Proposal{Err: err})
	}

	for _, r := range b.reads {
		if r != nil {
			r.end(0, Retry(ErrClosed))
		}
	}
}

// finalCheckpoint rotates the journal and writes a checkpoint. All goroutines have exited.
func (l *loop) finalCheckpoint() error {
	// The loop may have exited with finished writes and applies still in its mailbox.
	if r := l.rest.round; r != nil && !r.rotate {
		if l.roundWritten(r) {
			for _, s := range l.shards.all {
				l.acknowledge(r, s)
			}
		}
		l.roundDone(r)
	}
	for _, in := range l.rest.shards {
		for _, a := range in.applied {
			l.applied(a)
		}
	}

	if l.h.Failed() != nil || l.journal.writing || l.journal.checkpointing || len(l.groups) > flushGroups {
		return l.h.Failed()
	}

	states := l.capture()
	generation, err := l.h.cfg.Store.Rotate(states, nil)
	if err != nil {
		return err
	}

	err = l.h.cfg.Store.Checkpoint(generation, states)
	if logs := (*storage.LogsFailedError)(nil); errors.As(err, &logs) {
		return nil // the checkpoint was written without the failed logs
	}
	return err
}
