package mirror

import (
	"cmp"
	"context"
	"errors"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/problem"
)

// The pauses between attempts double from firstPause.
const (
	firstPause     = 50 * time.Millisecond
	maxOutagePause = 5 * time.Second

	// Each attempt of a blocked mirror costs traffic, and the cause may last for days. So it pauses for a share of the
	// time that it has been blocked, up to maxBlockedPause.
	blockedShare    = 5
	maxBlockedPause = 5 * time.Minute
)

// An unconnectedError says why a Remote has no client. The Remote spaces its own attempts.
type unconnectedError struct{ error }

func (e unconnectedError) Unwrap() error { return e.error }

// isBlocked reports whether an attempt has failed although the link works.
func isBlocked(err error) bool {
	if _, unconnected := errors.AsType[unconnectedError](err); unconnected {
		return false
	}
	return errors.Is(err, errNotTaken) || kindOf(err) != problem.MirrorStalled
}

// pauses spaces the attempts of one loop. The zero value is ready to use.
type pauses struct {
	last    time.Duration
	blocked time.Time // since when all failures have been blocked ones, or zero
}

// after returns the pause after a failure.
func (p *pauses) after(err error, now time.Time) time.Duration {
	limit := maxOutagePause
	if isBlocked(err) {
		p.blocked = cmp.Or(p.blocked, now)
		limit = min(max(now.Sub(p.blocked)/blockedShare, maxOutagePause), maxBlockedPause)
	} else {
		p.blocked = time.Time{}
	}

	p.last = backoff.Next(p.last, firstPause, limit)
	return p.last
}

// kindOf returns the problem that an error amounts to if it lasts.
func kindOf(err error) *problem.Kind {
	_, refusedRecord := errors.AsType[*recordError](err)
	_, tooOld := errors.AsType[*stele.ClusterVersionError](err)
	switch {
	case errors.Is(err, stele.ErrClosed): // a client has ended, and the next one takes over
		return problem.MirrorStalled
	case errors.Is(err, errCircle):
		return problem.MirrorCircle
	case refusedRecord:
		return problem.MirrorRecordRefused
	case errors.Is(err, errDiverged):
		return problem.MirrorDiverged
	case errors.Is(err, errLostKeys):
		return problem.MirrorLostKeys
	case errors.Is(err, errInDoubt):
		return problem.MirrorInDoubt
	case errors.Is(err, stele.ErrMissedDelete):
		return problem.MirrorMissedDelete
	case tooOld, stele.OutcomeOf(err) == stele.OutcomeRefused:
		return problem.MirrorRefused
	}
	return problem.MirrorStalled
}

// failures follows the failed attempts of one loop since its last progress. It is not safe for concurrent use.
type failures struct {
	list    *problem.List
	subject problem.Subject
	log     *zap.Logger

	began    time.Time // of the first failure, or zero
	pauses   pauses
	trackers map[*problem.Kind]*problem.Tracker
}

func (j *job) newFailures() *failures {
	node := j.node.Internals()
	return &failures{
		list:     node.Problems,
		subject:  problem.Subject{Topic: j.cfg.Topic, Worker: j.cfg.Name},
		log:      node.Logger.Named("mirror").With(zap.String("source", j.cfg.Name), zap.String("topic", j.cfg.Topic)),
		trackers: map[*problem.Kind]*problem.Tracker{},
	}
}

// pauseAfter reports an error, and waits until the next attempt is due.
func (f *failures) pauseAfter(ctx context.Context, err error) {
	if ctx.Err() != nil {
		return // the error is only that of the end
	}

	kind := kindOf(err)
	if kind != problem.MirrorStalled {
		// A refusal ends an outage or an earlier refusal. An outage ends no refusal, which may well still hold.
		f.endAllBut(kind)
	}
	if f.trackers[kind] == nil {
		f.trackers[kind] = f.list.Track(kind)
		f.logFirst(kind, err)
	}
	f.trackers[kind].Fail(f.subject, err)

	now := time.Now()
	f.began = cmp.Or(f.began, now)
	_ = clock.Sleep(ctx, f.pauses.after(err, now), nil)
}

func (f *failures) logFirst(kind *problem.Kind, err error) {
	if kind == problem.MirrorStalled {
		f.log.Info("a mirror is interrupted, and keeps trying", zap.Error(err))
	} else {
		f.log.Warn("a mirror is refused, and keeps trying", zap.Error(err))
	}
}

// end notes progress, or the end of the loop.
func (f *failures) end() {
	f.endAllBut(nil)
	f.began = time.Time{}
	f.pauses = pauses{}
}

func (f *failures) endAllBut(keep *problem.Kind) {
	for kind, t := range f.trackers {
		if kind != keep {
			t.End()
			delete(f.trackers, kind)
		}
	}
}
