package archive

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/problem"
	"github.com/stelelog/stele/topic/backup"
	"github.com/stelelog/stele/topic/internal/access/archiving"
)

// The writer lists the markers every minute. It keeps its own in place, and reports the histories of other
// clusters that have run at the same time as this one.

// A neighbor is what the writer knows of a history.
type neighbor struct {
	marker
	last  uint64    // the number of its last point, or 0
	wrote time.Time // when that began
	grew  bool      // it has gained a point since the writer first saw it
}

// neighbors are the histories in a store by name, including the writer's.
type neighbors map[string]*neighbor

// descends reports whether a history replaces another, directly or not.
func (all neighbors) descends(history, from string) bool {
	for range all {
		n := all[history]
		if n == nil {
			return false
		}
		if history = n.replaces; history == from {
			return true
		}
	}
	return false
}

// isRival reports whether another cluster has written a history since own began. Clocks may be wrong, so times
// decide only between histories that are not related.
func (all neighbors) isRival(history, own string) bool {
	n := all[history]
	began := all[own].time
	switch {
	case history == own, n.last == 0 && !n.grew: // a history without points misleads no restore
		return false
	case n.grew, all.descends(history, own):
		return true
	case all.descends(own, history):
		return false
	}
	return !n.time.Before(began) || n.wrote.After(began)
}

// guard runs until ctx ends. It ignores failures of the store, which the points and inspect report.
func (t *turn) guard(ctx context.Context) {
	shared := t.Problems.Track(problem.ArchiveShared)
	defer shared.End()
	var own string
	var all neighbors
	for ; ctx.Err() == nil; _ = clock.Sleep(ctx, t.Clock, inspectEvery, nil) {
		s, err := t.local.State()
		if err != nil || s.Claim != t.claim || s.Number == 0 {
			continue
		}
		if own != s.History {
			own = s.History
			all = neighbors{}
		}
		if t.survey(ctx, s, all) != nil {
			continue
		}
		rivals := slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(name string) bool { return !all.isRival(name, own) })
		if len(rivals) == 0 {
			shared.End()
			continue
		}
		shared.Fail(problem.Subject{}, fmt.Errorf("this cluster writes history %s, and another has written %s", own, strings.Join(rivals, ", ")))
		// A point shows the rival that this cluster is alive, and a restore that the rival has not replaced it.
		t.outdo.Store(true)
		t.rounds.wanted.Broadcast()
	}
}

// survey brings the neighbors up to date, at a request for each and one more.
func (t *turn) survey(ctx context.Context, s archiving.State, all neighbors) error {
	own, err := t.keepMarker(ctx, s)
	if err != nil {
		return err
	}
	names, err := t.store.list(ctx, markersPrefix)
	if err != nil {
		return err
	}
	maps.DeleteFunc(all, func(name string, _ *neighbor) bool { return !slices.Contains(names, name) })
	all[s.History] = &neighbor{marker: own}
	for _, name := range names {
		switch n := all[name]; {
		case n == nil:
			err = t.store.meet(ctx, name, all)
		case name != s.History && !all.isRival(name, s.History):
			_, err = t.store.get(ctx, pointsOf(name).manifest(n.last+1), maxTail)
			n.grew = err == nil
		}
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// meet adds a history to the neighbors. It leaves out other programs' objects.
func (c *client) meet(ctx context.Context, history string, all neighbors) error {
	began, ok := beganAt(history)
	if !ok {
		return nil
	}
	m, err := c.marker(ctx, history)
	if isUnreadable(err) {
		m = marker{time: began}
	} else if err != nil {
		return err
	}
	numbers, err := c.numbers(ctx, pointsOf(history))
	if err != nil {
		return err
	}
	n := &neighbor{marker: m}
	if len(numbers) > 0 {
		n.last = numbers[len(numbers)-1]
		last, err := c.manifest(ctx, pointsOf(history), n.last)
		if err == nil {
			n.wrote = last.began
		} else if !isUnreadable(err) {
			return err
		}
	}
	all[history] = n
	return nil
}

// isUnreadable reports whether an object is damaged or from a later release.
func isUnreadable(err error) bool {
	return isDamage(err) || (errors.Is(err, errors.ErrUnsupported) && !isUnusable(err))
}

// beganAt returns the time in the name of a history, which is rounded down to a second.
func beganAt(history string) (time.Time, bool) {
	stamp, _, _ := strings.Cut(history, "-")
	began, err := time.Parse("20060102T150405Z", stamp)
	return began, err == nil
}

// keepMarker returns the marker of the history of s, and writes it again if it is missing or corrupt.
func (t *turn) keepMarker(ctx context.Context, s archiving.State) (marker, error) {
	key := markersPrefix + s.History
	m, damage := t.store.marker(ctx, s.History)
	if !isDamage(damage) {
		return m, damage
	}
	// A store that has lost the points too gets a new history.
	if _, err := t.store.get(ctx, pointsOf(s.History).manifest(s.Number), maxTail); err != nil {
		return m, err
	}
	if errors.Is(damage, backup.ErrCorrupt) {
		if err := t.store.delete(ctx, key); err != nil {
			return m, err
		}
	}
	began, _ := beganAt(s.History) // this cluster has named it
	m = marker{replaces: s.Parent, time: began.Add(time.Second - time.Millisecond)}
	if err := t.store.ensure(ctx, key, m.encode()); err != nil {
		return m, err
	}
	t.Logger.Error("the marker of the archive's history was damaged, and has been written again", zap.Error(damage))
	_, _ = t.change(ctx, func(s *archiving.State) { t.noteBreak(s, "the marker was written again: "+damage.Error()) }) // it is logged
	return m, nil
}
