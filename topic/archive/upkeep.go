package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/topic/internal/access/archiving"
)

const (
	// minChainBytes is the least size of increments that makes a base due.
	minChainBytes = 64 << 20
	// maxGrace bounds how long objects outlive Config.Keep, for the restores that still read them.
	maxGrace = 24 * time.Hour
	// maxCollectEvery bounds the interval at which the store is listed.
	maxCollectEvery = time.Hour
)

// upkeep runs one job at a time, concurrently with the points: a base, or a collection of the objects that
// are no longer needed.
type upkeep struct {
	running sync.WaitGroup
	busy    atomic.Bool

	// The job owns the rest, and the goroutine of turn.write does while there is none.
	nextCollect, nextBase time.Time // monotonic
	basePause             time.Duration
	baseErr, collectErr   error
	broken                bool // the last point cannot be restored without a new base
}

// start runs a job, and then records what fails.
func (t *turn) start(ctx context.Context, job func(*upkeep)) {
	u, recorded := &t.upkeep, t.state.Upkeep
	u.busy.Store(true)
	u.running.Go(func() {
		defer u.busy.Store(false)
		job(u)
		text := t.misplaced
		if err := cmp.Or(u.baseErr, u.collectErr); err != nil && ctx.Err() == nil {
			text = archiving.Text(err.Error())
			t.Logger.Warn("the archive keeps growing until this succeeds", zap.Error(err))
		}
		if text != recorded {
			_, _ = t.change(ctx, func(s *archiving.State) { s.Upkeep = text }) // the next job repeats it
		}
	})
}

// baseDue reports whether the next point should get a base: when the increments outweigh the last one,
// or when that is older than Keep and not the only thing to restore.
func (t *turn) baseDue() bool {
	u, s := &t.upkeep, t.state
	if t.last == nil || u.busy.Load() || clock.System().Now().Before(u.nextBase) {
		return false
	}
	return u.broken || s.NewBytes >= max(s.BaseBytes, minChainBytes) || s.NewBytes > 0 && s.BaseTime < t.Time.Cutoff(t.cfg.Keep)
}

// startBase writes the base of the last point, and closes its cut.
func (t *turn) startBase(ctx context.Context, cut archiving.Cut) {
	at := t.state
	t.start(ctx, func(u *upkeep) {
		defer cut.Close(ctx)
		m, err := t.store.upload(ctx, basesOf(at.History), at.Number, cut.Info(), cut.WriteBase)
		if err == nil {
			err = t.store.commit(ctx, basesOf(at.History), m)
		}
		if err == nil {
			_, err = t.change(ctx, func(s *archiving.State) {
				if s.History == at.History {
					s.BaseTime, s.BaseBytes, s.NewBytes = m.began.UnixMilli(), m.Bytes, max(s.NewBytes-at.NewBytes, 0)
				}
			})
		}
		if err != nil {
			u.baseErr, u.basePause = fmt.Errorf("take a full backup: %w", err), backoff.Next(u.basePause, t.cfg.Every, time.Hour)
		} else {
			u.baseErr, u.basePause, u.broken = nil, 0, false
		}
		// The writer's copy of the state shows this base after a round.
		u.nextBase = clock.System().Now().Add(u.basePause + 2*t.cfg.Every)
	})
}

func (t *turn) collectIfDue(ctx context.Context) {
	at := t.state
	if t.last == nil || t.upkeep.busy.Load() || clock.System().Now().Before(t.upkeep.nextCollect) {
		return
	}
	t.start(ctx, func(u *upkeep) {
		u.nextCollect = clock.System().Now().Add(min(t.cfg.Keep/4, maxCollectEvery))
		u.collectErr = nil
		h, err := t.store.inventory(ctx, at.History)
		if err == nil {
			t.noteDamage(ctx, u, h, at.Number)
			err = t.store.collect(ctx, h, at.Number, t.Time.Cutoff(t.cfg.Keep+min(t.cfg.Keep, maxGrace)))
		}
		if err != nil {
			u.collectErr = fmt.Errorf("delete old objects: %w", err)
		}
	})
}

// noteDamage makes a base due if something else has deleted objects that a point needs.
func (t *turn) noteDamage(ctx context.Context, u *upkeep, h *inventory, n uint64) {
	_, err := h.root(n)
	if err != nil && !u.broken {
		t.Logger.Error("the archive cannot be restored until a full backup has been taken", zap.Error(err))
		_, _ = t.change(ctx, func(s *archiving.State) { t.noteBreak(s, err.Error()) }) // it is logged
	}
	u.broken = err != nil
}

// collect deletes what no restore after cutoff, in Unix ms, needs. No backup up to point last may be in
// progress, except by writers that have been replaced.
func (c *client) collect(ctx context.Context, h *inventory, last uint64, cutoff int64) error {
	points, bases := pointsOf(h.history), basesOf(h.history)
	pointParts, err := c.parts(ctx, points)
	if err != nil {
		return err
	}
	first := h.firstNeeded(last, cutoff)
	var keys []string
	for _, n := range h.points[:count(h.points, first)] { // oldest first, and before what they need
		keys = append(keys, points.manifest(n))
	}
	for _, n := range h.baseNumbers[:count(h.baseNumbers, first)] {
		keys = append(keys, bases.manifest(n))
	}
	for f, parts := range map[folder][]part{points: pointParts, bases: h.baseParts} {
		for len(parts) > 0 && parts[0].number <= last {
			n := parts[0].number
			same := parts[:leading(parts, func(p part) bool { return p.number == n })]
			parts = parts[len(same):]
			var owner archiving.ID // none, below first
			if n >= first {
				if owner, err = c.ownerOf(ctx, h, f, same); isDamage(err) {
					continue // they expire in time
				} else if err != nil {
					return err
				}
			}
			for _, p := range same {
				if p.id != owner {
					keys = append(keys, f.part(p))
				}
			}
		}
	}
	for _, key := range keys {
		if err := c.delete(ctx, key); err != nil {
			return err
		}
	}
	return nil
}

// ownerOf returns the ID whose parts must stay, among those of one number.
func (c *client) ownerOf(ctx context.Context, h *inventory, f folder, parts []part) (archiving.ID, error) {
	n, id := parts[0].number, parts[0].id
	if f == pointsOf(h.history) && id == parts[len(parts)-1].id || f == basesOf(h.history) && h.bases[n] != nil {
		return id, nil // to read every point would cost more than the few parts of failed attempts
	}
	if f == basesOf(h.history) && !slices.Contains(h.baseNumbers, n) {
		// A replaced writer may still upload this base. It must not be able to commit it.
		if err := c.commit(ctx, f, &manifest{history: h.history, number: n}); err != nil && !errors.Is(err, errTaken) {
			return id, err
		}
	}
	m, err := c.manifest(ctx, f, n)
	if err != nil {
		return id, err
	}
	return m.id, nil
}

// firstNeeded returns the number of the newest base up to point last whose cut ended before cutoff, or 0.
func (h *inventory) firstNeeded(last uint64, cutoff int64) (first uint64) {
	for n, base := range h.bases {
		if n <= last && base.ended.UnixMilli() < cutoff {
			first = max(first, n)
		}
	}
	return first
}

// count returns how many of the sorted numbers are below n.
func count(numbers []uint64, n uint64) int {
	i, _ := slices.BinarySearch(numbers, n)
	return i
}

// leading returns how many leading items satisfy f.
func leading[T any](items []T, f func(T) bool) (n int) {
	for n < len(items) && f(items[n]) {
		n++
	}
	return n
}
