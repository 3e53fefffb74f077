package kvstate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/clustertime"
	"github.com/stelelog/stele/internal/feature/store/pebblestore"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/raftlog"
)

const (
	// expiryPause is the wait after an expiry command, unless more keys are already due.
	expiryPause = 100 * time.Millisecond
	// clockCheck bounds the sleep until the next expiry, because the node may be given another time
	// meanwhile.
	clockCheck = 10 * time.Second
	// lateExpiry is by how much keys may outlive their TTL before that counts towards a problem.
	lateExpiry = 5 * time.Second
	// maxOverdue is for how long after its expiry a store on a full disk serves a key that it has not removed yet.
	maxOverdue = time.Minute

	// writesPerExpiry is how many writes with a TTL add one command to the next round of expiry. A backlog is
	// thus removed twice as fast as writers add to it, and the extra work is in proportion to their own.
	writesPerExpiry = maxExpired / 2
	// maxExtraExpiries bounds the commands that are added to a round.
	maxExtraExpiries = 1024
)

// Run proposes the expiry of keys, marks and the history when it is due. It also runs the guest, once that is used.
func (s *store) Run(ctx context.Context) {
	var running sync.WaitGroup
	defer running.Wait()
	running.Go(func() { s.ageHistory(ctx) })
	running.Go(func() { s.sweepMarks(ctx) })
	startGuest := sync.OnceFunc(func() { running.Go(func() { s.guest.Load().Run(ctx) }) })

	overdue := s.env.Problems.Track(problem.ExpiryLate)
	defer overdue.End()

	extra := 0                                                           // commands to add to the next round
	maxNamed := max(s.env.Admit.Limit.Half(maxExpired*MaxKey)/MaxKey, 1) // the keys of one command
	for ctx.Err() == nil {                                               // this also handles the ignored errors of Sleep
		if s.guestUsed.Load() {
			startGuest()
		}

		next := s.nextExpiry.Load()
		inDoubt := s.time.InDoubt()
		now, known := s.time.Reached()
		if inDoubt || (known && (next == 0 || next > now.UnixMilli())) {
			s.caughtUp.Store(!inDoubt)
		}

		// Only the leader reports, because a follower may merely be behind with the removals.
		standby := s.env.Standby()
		late := now.Sub(time.UnixMilli(next))
		if known && next != 0 && standby == 0 && late > lateExpiry {
			overdue.Fail(problem.Subject{Topic: s.env.Topic.Name}, fmt.Errorf("their removal is %v behind", late.Round(time.Second)))
		} else {
			overdue.End()
		}

		if next == 0 {
			select {
			case <-s.expiryWake:
			case <-ctx.Done():
			}
			continue
		}

		named, wait := s.timers.Take(maxNamed, standby, clockCheck)
		if inDoubt {
			wait = min(wait, expiryPause)
		}

		switch {
		case len(named) > 0 || (known && late >= standby):
			// Only the writes during a round count, or keys that expire together would be removed in one burst.
			s.ttlWrites.Store(0)
			if s.proposeRound(ctx, now, named, extra) {
				extra = int(min(s.ttlWrites.Load()/writesPerExpiry, maxExtraExpiries))
			} else {
				extra = 0
				_ = clock.Sleep(ctx, expiryPause, nil)
			}
		case known && late < 0:
			_ = clock.Sleep(ctx, min(-late, wait), s.expiryWake)
		default:
			_ = clock.Sleep(ctx, expiryPause, nil)
		}
	}
}

// ErrExpiring means that a call has to wait for the removal of a key.
var ErrExpiring = raftlog.Retry(errors.New("kv: the key has expired, but the store has not deleted it yet"))

// hasPassed reports whether an expiry is due at now. Both are in Unix milliseconds, and an expiry of 0 is none.
func hasPassed(expiry, now int64) bool { return expiry != 0 && expiry <= now }

// checkExpiry returns an error if one of the items may have expired while the store was down. Only a command makes
// a key absent, so such a key can be reported neither way. In a running store, that is brief, and the key is served,
// unless it was asked for by name and a full disk has delayed its removal by maxOverdue. A listing must not fail
// for one key, and neither must a stale read without a majority.
func (s *store) checkExpiry(items []Item, byName bool) error {
	caughtUp := s.caughtUp.Load()
	if caughtUp && !byName {
		return nil
	}

	// Without a known time, Run expires no key by its date, so waiting would not help.
	steady := s.time
	reached, known := steady.Reached()
	if !known {
		return nil
	}

	inDoubt := steady.InDoubt()
	now := steady.Now().UnixMilli()
	if caughtUp {
		now = reached.Add(-maxOverdue).UnixMilli()
	}

	switch {
	case !slices.ContainsFunc(items, func(it Item) bool { return hasPassed(it.Expiry, now) }):
		return nil
	case caughtUp && !s.env.DiskFull():
		return nil
	case inDoubt:
		return clustertime.ErrInDoubt
	}
	return ErrExpiring
}

// findOverdue returns the first key that stops a command by Command.Checked, or nil.
func (s *store) findOverdue(c Command) ([]Item, error) {
	if !c.Checked || !hasPassed(s.meta.nextExpiry, c.Now) {
		return nil, nil
	}

	if c.Type == CommandCommit {
		if err := s.loadVersions(c.Ops); err != nil {
			return nil, err
		}
		for _, op := range c.Ops {
			if v := s.versions.byKey[op.Key]; op.DependsOnKey() && hasPassed(v.expiry, c.Now) {
				return []Item{{Key: op.Key, Revision: v.revision}}, nil
			}
		}
		if !slices.ContainsFunc(c.Ops, ofVersion13) {
			return nil, nil
		}
		return pebblestore.Update(s.DB, func(b *pebblestore.Batch) ([]Item, error) { return findOverdueInRanges(b, c.Ops, c.Now) })
	}

	// A view would lack the commands since the last Commit.
	return pebblestore.Update(s.DB, func(b *pebblestore.Batch) (found []Item, err error) {
		var keys, size int
		b.Scan(itemKey(c.First), itemsEnd(c.End), func(key, stored []byte) bool {
			var it Item
			it, err = storedItem(string(key[1:]), stored)
			if hasPassed(it.Expiry, c.Now) {
				found = []Item{{Key: it.Key, Revision: it.Revision}}
			}

			// Stop where deleteRange will, since later keys do not affect this command.
			keys++
			size += len(it.Key) + len(it.Value)
			return err == nil && found == nil && keys < MaxDeleted && size < MaxBytes
		})
		return found, err
	})
}

// proposeRound is like proposeExpiry, but concurrently proposes extra commands for further keys that are due.
func (s *store) proposeRound(ctx context.Context, now time.Time, named []Op, extra int) (more bool) {
	var others sync.WaitGroup
	var ended atomic.Bool // one of them has failed or left no key that is due
	for range extra {
		others.Go(func() {
			if !s.proposeExpiry(ctx, now, nil) {
				ended.Store(true)
			}
		})
	}

	more = s.proposeExpiry(ctx, now, named)
	others.Wait()

	// The extra commands say nothing about further named keys.
	return more && (!ended.Load() || len(named) == maxExpired)
}

// proposeExpiry proposes to delete the named keys and those that are due, and reports whether there
// may be more. After an error, Run tries again.
func (s *store) proposeExpiry(ctx context.Context, now time.Time, named []Op) (more bool) {
	c := Command{Type: CommandExpireBy, Ops: named, Now: max(now.UnixMilli(), 0)}
	result, err := s.env.Handle.Propose(ctx, c.Encode())
	if err != nil {
		// Repeating them is safe whatever the outcome, because each names its revision.
		s.timers.Add(0, named...)
		return false
	}

	r, err := DecodeResponse(result)
	return err == nil && (r.Status == StatusMore || len(named) == maxExpired)
}
