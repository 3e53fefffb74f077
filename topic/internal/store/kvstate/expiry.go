package kvstate

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/clustertime"
	"github.com/stelelog/stele/topic/internal/store/pebblestore"
)

const (
	// expiryPause is the wait after an expiry command, unless more keys are already due.
	expiryPause = 100 * time.Millisecond
	// clockCheck bounds the sleep until the next expiry, because the node may be given another time
	// meanwhile.
	clockCheck = 10 * time.Second
)

// Run proposes the expiry of keys and of the history when it is due.
func (s *store) Run(ctx context.Context) {
	var aging sync.WaitGroup
	defer aging.Wait()
	aging.Go(func() { s.ageHistory(ctx) })

	maxNamed := max(s.env.Admit.Limit.Half(maxExpired*MaxKey)/MaxKey, 1) // the keys of one command
	for ctx.Err() == nil {                                               // this also handles the ignored errors of Sleep
		next := s.nextExpiry.Load()
		inDoubt := s.time.InDoubt()
		now, known := s.time.Reached()
		if inDoubt || (known && (next == 0 || next > now.UnixMilli())) {
			s.caughtUp.Store(!inDoubt)
		}

		if next == 0 {
			select {
			case <-s.expiryWake:
			case <-ctx.Done():
			}
			continue
		}

		standby := s.env.Standby()
		named, wait := s.timers.Take(maxNamed, standby, clockCheck)
		if inDoubt {
			wait = min(wait, expiryPause)
		}

		switch late := now.Sub(time.UnixMilli(next)); {
		case len(named) > 0 || (known && late >= standby):
			if !s.proposeExpiry(ctx, now, named) {
				_ = clock.Sleep(ctx, s.env.Clock, expiryPause, nil)
			}
		case known && late < 0:
			_ = clock.Sleep(ctx, s.env.Clock, min(-late, wait), s.expiryWake)
		default:
			_ = clock.Sleep(ctx, s.env.Clock, expiryPause, nil)
		}
	}
}

// ErrExpiring means that a call has to wait for the removal of a key.
var ErrExpiring = raftlog.Retry(errors.New("kv: the key has expired while the store was down, and is about to be deleted"))

// hasPassed reports whether an expiry is due at now. Both are in Unix milliseconds, and an expiry of 0 is none.
func hasPassed(expiry, now int64) bool { return expiry != 0 && expiry <= now }

// checkExpiry returns an error if one of the items may have expired while the store was down. Only a command
// makes a key absent, so such a key can be reported neither way. In a running store, that is brief, and the key
// is served.
func (s *store) checkExpiry(items []Item) error {
	if s.caughtUp.Load() {
		return nil
	}

	// Without a known time, Run expires no key by its date, so waiting would not help.
	steady := s.time
	if _, known := steady.Reached(); !known {
		return nil
	}

	inDoubt := steady.InDoubt()
	now := steady.Now().UnixMilli()
	switch {
	case !slices.ContainsFunc(items, func(it Item) bool { return hasPassed(it.Expiry, now) }):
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
			if v := s.versions.byKey[op.Key]; op.Conditional && hasPassed(v.expiry, c.Now) {
				return []Item{{Key: op.Key, Revision: v.revision}}, nil
			}
		}
		return nil, nil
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

// proposeExpiry proposes to delete the named keys and those that are due, and reports whether there
// may be more. After an error, Run tries again.
func (s *store) proposeExpiry(ctx context.Context, now time.Time, named []Op) (more bool) {
	c := Command{Type: CommandExpire}
	if s.env.Meta.ClusterVersion() >= since.ClusterTime {
		c = Command{Type: CommandExpireBy, Ops: named, Now: max(now.UnixMilli(), 0)}
	}

	result, err := s.env.Handle.Propose(ctx, c.Encode())
	if err != nil {
		// Repeating them is safe whatever the outcome, because each names its revision.
		s.timers.Add(0, named...)
		return false
	}

	r, err := DecodeResponse(result)
	return err == nil && (r.Status == StatusMore || len(named) == maxExpired)
}
