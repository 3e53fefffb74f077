package daemon

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/topic/archive"
)

// firstPause and longestPause bound the pause between two attempts at a step of the start.
const (
	firstPause   = 250 * time.Millisecond
	longestPause = 10 * time.Second
)

// Unready returns the reason for which a node is not ready before Prepare has run, or nil.
func (r *RestoreFlags) Unready() *Unready {
	if !r.Given() {
		return nil
	}
	return &Unready{Code: "restoring", Reason: "the cluster is restored if it is new; auto first waits 25 s for signs of life of the old one"}
}

// Prepare restores the cluster and starts archiving, as far as the flags ask for it, and then calls SetUnready with
// next. It repeats a restore until that succeeds or ctx ends. Without a restore, it does not return while the cluster
// is empty and its archive is not. It must have returned before Stop is called.
func (d *Daemon) Prepare(ctx context.Context, next *Unready) error {
	r := &d.flags.Archive.Restore
	if r.Given() {
		if err := d.restore(ctx, r); err != nil {
			return err
		}
	}
	if d.flags.Archive.checksArchive() {
		if err := d.awaitNotEmptied(ctx); err != nil {
			return err
		}
	}
	if d.heldKafka != nil {
		d.heldKafka.release()
	}

	if err := d.startArchive(ctx); err != nil {
		return err
	}
	if r.wait {
		if err := d.awaitFirstPoint(ctx); err != nil {
			return err
		}
	}
	d.SetUnready(next)
	return nil
}

// restore returns once the cluster has the data that the flags ask for.
func (d *Daemon) restore(ctx context.Context, r *RestoreFlags) error {
	d.SetUnready(r.Unready())
	if r.auto { // the node serves a moment before archive.RestoreAuto is called, which ends this hold
		_ = d.Node.Internals().HoldClients(errors.New("its data is not yet known to be current; see the problems of the nodes"))
	}
	if err := d.Node.WaitReady(ctx); err != nil {
		return err
	}

	attempt := func(ctx context.Context) error { return r.attempt(ctx, d.Node, d.flags.Archive.Store) }
	notReplaced := func(err error) bool { return !errors.Is(err, archive.ErrReplaced) }
	if err := d.Repeat(ctx, "restore_failed", problem.RestoreFailed, notReplaced, attempt); notReplaced(err) {
		return err
	}
	return d.Repeat(ctx, "replaced", problem.ArchiveReplaced, func(error) bool { return true }, attempt)
}

// awaitFirstPoint reports no problem of its own, since the archive lists both the wait and its failures.
func (d *Daemon) awaitFirstPoint(ctx context.Context) error {
	const waiting = "the restored cluster waits for its first point in the archive"
	d.SetUnready(&Unready{Code: "restoring", Reason: waiting})
	for {
		brief, cancel := clock.CancelAfter(ctx, longestPause)
		err := archive.WaitFirstPoint(brief, d.Node)
		cancel()
		if err == nil || clock.Sleep(ctx, firstPause, nil) != nil {
			return err
		}
		d.SetUnready(&Unready{Code: "restoring", Reason: waiting + ": " + err.Error()})
	}
}

// Repeat is Retry, and also reports the error under a code, as the reason for not being ready.
func (d *Daemon) Repeat(
	ctx context.Context,
	code string,
	kind *problem.Kind,
	again func(error) bool,
	step func(context.Context) error,
) error {
	report := func(err error) bool {
		if !again(err) {
			return false
		}

		d.SetUnready(&Unready{
			Code:          code,
			Reason:        err.Error(),
			awaitsUpgrade: awaitsUpgrade(err, d.flags.Config.MaxVersion),
		})
		return true
	}
	return Retry(ctx, d.Node, kind, report, step)
}

// Retry calls step until it succeeds, again rejects its error, or ctx ends. It logs each new reason
// for waiting, and lists the last as a problem of a kind. If ctx ends, the error matches both the last
// one of step and ctx.Err().
func Retry(ctx context.Context, node *stele.Node, kind *problem.Kind, again func(error) bool, step func(context.Context) error) error {
	log := node.Internals().Logger
	waiting := node.Internals().Problems.Track(kind)
	defer waiting.End()

	logged := ""
	closed := node.Internals().Closed
	for n := 0; ; n++ {
		waiting.Retry() // one failure must not make a long attempt critical
		err := step(ctx)
		if err == nil {
			return nil
		}

		if ctx.Err() == nil {
			if !again(err) {
				return err
			}

			waiting.Fail(problem.Subject{}, err)
			if err.Error() != logged {
				log.Warn("the application cannot start yet", zap.Error(err))
				logged = err.Error()
			}

			// The end of the node cuts one pause short, so that again can reject the next error at once.
			pause := backoff.Nth(n, firstPause, longestPause)
			if clock.Sleep(ctx, pause, closed) == nil {
				if notify.Closed(closed) {
					closed = nil
				}
				continue
			}
		}

		if errors.Is(err, ctx.Err()) {
			return err
		}
		return fmt.Errorf("%w: %w", err, ctx.Err())
	}
}
