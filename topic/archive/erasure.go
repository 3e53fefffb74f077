package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/backup/archiving"
	"github.com/stelelog/stele/internal/health/problem"
)

// Data leaves the cluster's own history within twice Keep and a grace period of leaving the nodes. Nothing
// deletes from an old history, because it may hold the only copy of what a restore left behind. With
// EraseWithin, the writer therefore reports one whose oldest backup has outlasted that time. It also reports
// a base that is long overdue, because nothing expires without it.

// watchErasure runs until ctx ends. It ignores failures of the store, which the points and inspect report.
func (t *turn) watchErasure(ctx context.Context) {
	if t.ErasureStep == 0 {
		return
	}
	late := t.Problems.Track(problem.ErasureLate)
	defer late.End()

	var seen []string  // the markers at the last search
	var next time.Time // monotonic
	for ; ctx.Err() == nil; _ = clock.Sleep(ctx, inspectEvery, nil) {
		if s, err := t.local.State(); err == nil && baseOverdue(s, t.Time.Cutoff(t.cfg.Keep+maxGrace)) {
			late.Fail(problem.Subject{}, errBaseOverdue)
			next = time.Time{} // the next search ends the problem
			continue
		}

		// A search lists every object, so it is early only if a history has come or gone.
		markers, err := t.store.list(ctx, markersPrefix)
		if err != nil || (slices.Equal(markers, seen) && time.Now().Before(next)) {
			continue
		}
		overdue, err := t.findOverdue(ctx)
		if err != nil {
			continue
		}
		seen = markers
		next = time.Now().Add(min(t.cfg.Keep/4, maxCollectEvery))

		if overdue == "" {
			late.End()
			continue
		}
		late.Fail(problem.Subject{}, fmt.Errorf("an old history of the archive may still have deleted data; "+
			"unless a restore needs it, run `stele archive delete -history %s`", overdue))
	}
}

var errBaseOverdue = errors.New("the archive keeps deleted data because its next full backup is over a day late; " +
	"fix the error that `stele archive status` shows, or leave the nodes running until a full backup has finished")

// baseOverdue reports whether the last base is older than cutoff, in Unix ms.
func baseOverdue(s archiving.State, cutoff int64) bool {
	// Damage erases the time of the last base, and is a break.
	return s.Number > 0 && cmp.Or(s.BaseTime, s.BreakTime) < cutoff
}

// findOverdue returns the next history to delete, or "".
func (t *turn) findOverdue(ctx context.Context) (string, error) {
	s, err := t.store.contents(ctx)
	if err != nil {
		return "", err
	}
	state, err := t.local.State()
	if err != nil {
		return "", err
	}

	now := t.Time.Now()
	cutoff := time.UnixMilli(t.Time.Cutoff(min(t.cfg.Keep, maxGrace) + 2*t.cfg.Keep)) // a step of the clocks ages nothing
	for _, name := range s.names {
		h, hasPoints := s.named(name)
		if !hasPoints { // it may have the parts of an unfinished backup, or of an interrupted deletion
			o, err := t.store.origin(ctx, name)
			if err != nil && !isUnreadable(err) {
				return "", err
			}
			h = History{Name: name, Cluster: o.cluster}
		}

		// A history that nothing has replaced may be the good one. Other problems report it.
		ended := !hasPoints || h.ReplacedBy != ""
		deletable := s.checkUnneeded(h, t.cluster(), state.History, now) == nil
		if ended && deletable && h.mayBeOf(t.cluster()) && oldestData(h).Before(cutoff) {
			return name, nil
		}
	}
	return "", nil
}

// oldestData returns the time of the oldest backup in a history.
func oldestData(h History) time.Time {
	oldest := h.First.Time
	if oldest.IsZero() {
		oldest, _ = beganAt(h.Name)
	}

	// Its clock may have been ahead, but it is older than the history that replaced it.
	if replaced, ok := beganAt(h.ReplacedBy); ok && replaced.Before(oldest) {
		return replaced
	}
	return oldest
}
