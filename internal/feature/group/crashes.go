package group

import (
	"context"
	"errors"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/deliver/fetch"
	"github.com/stelelog/stele/internal/feature/group/groupstate"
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
	// fatalCrashes is the number of crashes in one record's handler after which it is given up. It is not MaxAttempts,
	// which may be 1, because a consumer that is cut off, or whose node closes, counts as a crash too.
	fatalCrashes = 5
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

	claims = slices.DeleteFunc(claims, func(k *claim) bool {
		w := k.crashes
		k.crashes = crashWatch{}
		return !w.busy || w.at.Before(d.processed(k))
	})
	fetch.Gather(len(claims), func(i int) { d.mark(ctx, claims[i], d.processed(claims[i]), groupstate.MarkIdle) })
}

// endSearch lets the other records of a partition run, once the one that ran alone has failed without a crash.
// Its retries may take hours.
func (d *dispatcher) endSearch(t *task) {
	k := claimOf(&t.record)
	k.crashes.searchUntil = time.Time{}
	t.window.alone = false

	d.mu.Lock()
	defer d.mu.Unlock()
	d.updateLocked(k, t.window)
}

// workAlone is the goroutine of a task in a suspect partition. All earlier records of the partition are processed.
// It keeps the other suspect partitions waiting only until the search ends.
func (d *dispatcher) workAlone(t *task, searchUntil time.Time) {
	ctx := t.window.ctx
	k := claimOf(&t.record)
	at := d.processed(k)
	after := deliveryOf(&t.record).After
	log := d.log.With(zap.Stringer("partition", k.name()), zap.Int64("offset", int64(t.record.Offset)))

	select {
	case d.service.suspect <- struct{}{}:
	case <-ctx.Done():
		d.finished <- t
		return
	}

	left := time.Until(searchUntil)
	if left <= 0 {
		<-d.service.suspect
		d.spawn(t, d.finished)
		return
	}
	defer func() { d.finished <- t }()

	crashes := int(d.mark(ctx, k, at, groupstate.MarkAttempt)) - groupstate.SuspectCrashes
	fatal := crashes >= fatalCrashes
	finished := make(chan *task, 1)
	running := false
	if !fatal && ctx.Err() == nil {
		d.spawn(t, finished)
		timer := time.NewTimer(left)
		defer timer.Stop()

		select {
		case <-finished:
		case <-timer.C:
			running = true
		}
	}

	// The mark must be gone before the record of another partition can end the process.
	if !running && t.processed {
		at = after
	}
	storing, cancel := d.withGrace(ctx, d.cfg.SessionTimeout)
	defer cancel()
	d.mark(storing, k, at, groupstate.MarkIdle)
	<-d.service.suspect

	switch {
	case running:
		<-finished
	case fatal:
		if t.processed = d.setAside(ctx, log, &t.record, failure{cause: errCrashed, attempts: crashes}); t.processed {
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
