package archive

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/feature/backup/archiving"
)

const (
	// minChainBytes is the least size of increments that makes a base due.
	minChainBytes = 64 << 20
	// maxGrace bounds how long objects outlive Config.Keep, for the restores that still read them.
	maxGrace = 24 * time.Hour
	// maxCollectEvery bounds the interval at which the store is listed.
	maxCollectEvery = time.Hour
)

// upkeep runs one job at a time, concurrently with the points: a base, or a pass that checks the objects that
// are needed and deletes the others.
type upkeep struct {
	running sync.WaitGroup
	busy    atomic.Bool

	// The job owns the rest, and the goroutine of turn.write does while there is none.
	nextCollect, nextBase time.Time // monotonic
	basePause             time.Duration
	baseErr, collectErr   error
	broken                bool // State.Damaged, before the writer's copy of the state shows it
	reader                reader
}

// start runs a job and logs its error. It then records what fails, which includes the other kind of job.
func (t *turn) start(ctx context.Context, job func(*upkeep) error) {
	u := &t.upkeep
	recorded := t.state.Upkeep
	u.busy.Store(true)

	u.running.Go(func() {
		if err := job(u); err != nil && ctx.Err() == nil {
			t.Logger.Warn("the archive keeps growing until this succeeds", zap.Error(err))
		}

		text := t.misplaced
		if err := cmp.Or(u.baseErr, u.collectErr); err != nil && ctx.Err() == nil {
			text = archiving.Text(err.Error())
		}
		if text != recorded {
			_, _ = t.change(ctx, func(s *archiving.State) { s.Upkeep = text }) // the next job repeats it
		}

		urgent := u.broken && u.basePause == 0
		u.busy.Store(false)
		if urgent {
			t.rounds.wanted.Broadcast()
		}
	})
}

// baseDue reports whether the next point should get a base: when the increments outweigh the last one,
// or when that is older than Keep and may have data that the cluster no longer has.
func (t *turn) baseDue() bool {
	u := &t.upkeep
	s := t.state
	if t.last == nil || u.busy.Load() || time.Now().Before(u.nextBase) {
		return false
	}

	longChain := s.NewBytes >= max(s.BaseBytes, minChainBytes)

	// Compaction removes values without causing an increment, so erasure needs new bases of an idle cluster too.
	outdated := s.NewBytes > 0 || t.ErasureStep > 0
	return u.broken || s.Damaged() || longChain || (outdated && s.BaseTime < t.Time.Cutoff(t.cfg.Keep))
}

// startBase writes the base of the last point, and closes its cut.
func (t *turn) startBase(ctx context.Context, cut archiving.Cut) {
	at := t.state
	t.start(ctx, func(u *upkeep) error {
		base, err := t.writeBase(ctx, at, cut)
		if isDamage(err) {
			t.reportDamage(ctx, at, err)
		}

		if err == nil {
			_, err = t.change(ctx, func(s *archiving.State) {
				if s.History == at.History {
					s.BaseTime = base.Oldest.UnixMilli() // so that old values which it has inherited expire in time
					s.BaseBytes = base.Bytes
					s.NewBytes = max(s.NewBytes-at.NewBytes, 0) // points were added while the base was written
				}
			})
		}

		if err != nil {
			u.baseErr = fmt.Errorf("take a full backup: %w", err)
			u.basePause = backoff.Next(u.basePause, t.cfg.Every, time.Hour)
		} else {
			u.baseErr = nil
			u.basePause = 0
			u.broken = false
		}

		// The writer's copy of the state shows this base after a round.
		u.nextBase = time.Now().Add(u.basePause + 2*t.cfg.Every)
		return u.baseErr
	})
}

// writeBase closes the cut, and returns a base that has been read back.
func (t *turn) writeBase(ctx context.Context, at archiving.State, cut archiving.Cut) (base archiving.Base, _ error) {
	bases := basesOf(at.History)
	store := t.store.patient(nil)
	m, err := store.upload(ctx, bases, at.Number, cut.Info, func(ctx context.Context, w io.Writer) (_ archiving.Written, err error) {
		base, err = cut.WriteBase(ctx, w, store.archived(at.History, at.Number))
		return base.Written, err
	})
	cut.Close(ctx)
	if err != nil {
		return base, err
	}

	if err := store.commit(ctx, bases, m); err != nil {
		return base, err
	}

	// Older backups are deleted in favor of this one, so check what the store has, and not what was sent.
	if m, err = store.manifest(ctx, bases, at.Number); err != nil {
		return base, err
	}
	return base, store.checkAll(ctx, bases, m)
}

func (t *turn) collectIfDue(ctx context.Context) {
	at := t.state
	if t.last == nil || t.upkeep.busy.Load() || time.Now().Before(t.upkeep.nextCollect) {
		return
	}

	t.start(ctx, func(u *upkeep) error {
		every := min(t.cfg.Keep/4, maxCollectEvery)
		u.nextCollect = time.Now().Add(every)
		u.collectErr = t.pass(ctx, at, every)
		return u.collectErr
	})
}

// pass checks what a restore of the last point of a state needs, and deletes what no restore does.
func (t *turn) pass(ctx context.Context, at archiving.State, every time.Duration) error {
	h, err := t.store.inventory(ctx, at.History)
	if err != nil {
		return fmt.Errorf("list the objects: %w", err)
	}
	pointParts, err := t.store.parts(ctx, pointsOf(at.History))
	if err != nil {
		return fmt.Errorf("list the objects: %w", err)
	}

	var unread error
	if !t.upkeep.broken && !at.Damaged() {
		unread = t.upkeep.reader.pass(ctx, t.store.patient(nil), h, pointParts, at, every)
	}
	if isDamage(unread) {
		t.reportDamage(ctx, at, unread)
		unread = nil
	}

	// Restores that are in progress get a grace period.
	cutoff := t.Time.Cutoff(t.cfg.Keep + min(t.cfg.Keep, maxGrace))
	if t.upkeep.broken || at.Damaged() {
		cutoff = 0 // an older chain may be the only intact one
	}
	if err := t.store.collect(ctx, h, pointParts, at.Number, cutoff); err != nil {
		return fmt.Errorf("delete old objects: %w", err)
	}

	if unread != nil {
		return fmt.Errorf("read the archive back: %w", unread)
	}
	return nil
}

// reportDamage makes a base due at once, unless the history of a state has ended. Only a job may call it.
func (t *turn) reportDamage(ctx context.Context, at archiving.State, damage error) {
	t.Logger.Error("the archive is damaged until a full backup has been taken", zap.Error(damage))
	s, err := t.change(ctx, func(s *archiving.State) {
		if s.History == at.History {
			t.noteDamage(s, damage)
		}
	})
	u := &t.upkeep
	u.broken = err != nil || s.History == at.History
	if u.basePause == 0 {
		u.nextBase = time.Time{}
	}
}

// noteDamage records damage, so that any writer takes a base.
func (t *turn) noteDamage(s *archiving.State, damage error) {
	if !s.Damaged() {
		s.BaseTime = 0
		t.noteBreak(s, damage.Error())
	}
}

// dropFailedAttempts deletes the parts that earlier attempts at the first point have left, since collection needs
// a point. Only a pending one can still be committed. What it misses is collected later.
func (t *turn) dropFailedAttempts(ctx context.Context) {
	points := pointsOf(t.state.History)
	parts, _ := t.store.parts(ctx, points)

	// If the claim holds after the listing, none of them is a later writer's.
	if len(parts) == 0 || t.set(ctx, func(*archiving.State) {}) != nil {
		return
	}

	for _, p := range parts {
		if p.number != 1 || slices.Contains(t.state.Pending, p.id) {
			continue
		}
		if t.store.delete(ctx, points.part(p)) != nil {
			return
		}
	}
}

// collect deletes what no restore after cutoff, in Unix ms, needs. No backup up to point last may be in
// progress, except by writers that have been replaced.
func (c *client) collect(ctx context.Context, h *inventory, pointParts []part, last uint64, cutoff int64) error {
	points := pointsOf(h.history)
	bases := basesOf(h.history)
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
				var err error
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
	n := parts[0].number
	id := parts[0].id
	if (f == pointsOf(h.history) && id == parts[len(parts)-1].id) || (f == basesOf(h.history) && h.bases[n] != nil) {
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
