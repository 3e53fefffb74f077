package group

import (
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/groupstate"
	"github.com/stelelog/stele/internal/since"
)

// A Run with a dead-letter topic gets past a record that kills its process. The coordinator counts the crashes
// at each position; see crashes.go in package groupstate. In a partition that is suspect, Run handles one record at a
// time, and marks each beforehand. The node handles only one such record at a time, so a crash is charged to its cause.

const (
	// searchTime is for how long Run handles the records of a suspect partition singly. If the cause comes later,
	// the search begins again after further crashes, from where this one has ended.
	searchTime = time.Minute
	// markPatience bounds the wait for a mark that the group can do without.
	markPatience = time.Second
)

var errCrashed = errors.New("the consumer died or was cut off each time that it handled the record, as when the record crashes its process")

// A crashWatch is a Run's part in counting the crashes of a claim. The goroutine that called Run owns it.
type crashWatch struct {
	begun       bool
	busy        bool         // the coordinator may have it marked so, unless the position has moved
	at          ext.Position // of that mark
	searchUntil time.Time    // monotonic; zero unless the partition is suspect
}

// watchCrashes prepares for a new record of k. It reports whether that is to be handled alone.
func (d *dispatcher) watchCrashes(k *claim) (alone bool) {
	w := &k.crashes
	if !w.begun && d.letters != nil && d.service.env.Meta.ClusterVersion() >= since.GroupCrashes {
		ctx, cancel := clock.CancelAfter(d.ctx, markPatience)
		defer cancel()

		*w = crashWatch{begun: true, busy: true, at: d.processed(k)}
		if crashes := d.mark(ctx, k, w.at, groupstate.MarkBegin); crashes >= groupstate.SuspectCrashes {
			w.searchUntil = time.Now().Add(searchTime)
			d.log.Warn("consumers keep dying in a partition; handling its records one at a time to find the cause",
				zap.Stringer("partition", k.name()), zap.Uint32("crashes", crashes))
		}
	}

	if !w.searchUntil.IsZero() && time.Now().After(w.searchUntil) {
		w.searchUntil = time.Time{}
	}
	return !w.searchUntil.IsZero()
}

// endCrashWatches tells the coordinator that the handlers have returned, where no commit will.
func (d *dispatcher) endCrashWatches() {
	ctx, cancel := clock.CancelAfter(context.WithoutCancel(d.ctx), markPatience)
	defer cancel()

	d.mu.Lock()
	claims := d.claimsLocked((*claim).owned)
	d.mu.Unlock()

	for _, k := range claims {
		if w := k.crashes; w.busy && !w.at.Before(d.processed(k)) {
			d.mark(ctx, k, w.at, groupstate.MarkIdle)
		}
		k.crashes = crashWatch{}
	}
}

// workAlone is the goroutine of a task in a suspect partition. All earlier records of the partition are processed.
func (d *dispatcher) workAlone(t *task) {
	defer func() { d.finished <- t }()
	ctx := t.window.ctx
	k := claimOf(&t.record)
	before := d.processed(k)
	after := deliveryOf(&t.record).After

	select {
	case d.service.suspect <- struct{}{}:
	case <-ctx.Done():
		return
	}

	attempts := int(d.mark(ctx, k, before, groupstate.MarkAttempt)) - groupstate.SuspectCrashes
	exhausted := attempts >= d.cfg.MaxAttempts
	if !exhausted && ctx.Err() == nil {
		finished := make(chan *task, 1)
		d.spawn(t, finished)
		<-finished
	}

	// The mark must be gone before the record of another partition can end the process.
	at := before
	if t.processed {
		at = after
	}
	storing, cancel := d.withGrace(ctx, d.cfg.SessionTimeout)
	defer cancel()
	d.mark(storing, k, at, groupstate.MarkIdle)
	<-d.service.suspect

	if exhausted {
		log := d.log.With(zap.Stringer("partition", k.name()), zap.Int64("offset", int64(t.record.Offset)))
		if t.processed = d.setAside(ctx, log, &t.record, failure{cause: errCrashed, attempts: attempts}); t.processed {
			d.mark(ctx, k, after, groupstate.MarkSuspect)
		}
	}
}

func (c *Consumer) processed(k *claim) ext.Position {
	c.mu.Lock()
	defer c.mu.Unlock()
	return k.processed
}

// mark commits a position of k, marks it, and returns the number of crashes there. A failure only makes the count
// inexact, so it gives 0.
func (c *Consumer) mark(ctx context.Context, k *claim, at ext.Position, mark groupstate.Mark) uint32 {
	c.mu.Lock()
	commit := groupstate.Commit{Partition: k.partition(), Grant: k.grant, Position: k.stored(at)}
	c.mu.Unlock()

	response, _ := c.client.call(ctx, groupstate.Request{
		Op:      groupstate.OpMark,
		ID:      k.member,
		Commits: []groupstate.Commit{commit},
		Mark:    mark,
	})
	return response.Crashes
}
