package kv

import (
	"context"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/since"
)

const (
	// minPatience is the least time that others wait for a transaction whose turn has come.
	minPatience = 25 * time.Millisecond
	// pauseInLine follows a conflict of a transaction that is in line. It may lose to plain writes for ever, and must not spin.
	pauseInLine = time.Millisecond
	// turnWait is the wait of one request for a turn. After maxTurnWaits of them, a transaction goes on without.
	turnWait     = time.Second
	maxTurnWaits = 5
	// readerConflicts is how often a transaction loses on keys that it only reads before it makes a claim. Such
	// transactions do not conflict with each other, yet in line they would run one at a time.
	readerConflicts = 8
)

// A turn is the part of one call of Transact in the lines of hot keys, which kvstate/turns.go describes. Its first
// attempt makes no claim, so a line forms only behind a transaction that has failed twice.
type turn struct {
	store     *Store
	claim     kvstate.Claim // of the next commit
	inLine    bool          // the store may have the claim
	conflicts int
	claims    int // conflicts that were followed by a claim
}

// awaitKey reads a key once the transactions before this one are done with it.
func (tx *Tx) awaitKey(ctx context.Context, key string) (kvstate.Item, error) {
	defer tx.timed(&tx.waiting)()

	s := tx.store
	q := kvstate.Request{Type: kvstate.RequestTurn, First: key, After: uint64(tx.token), Wait: turnWait}
	for range maxTurnWaits {
		r, err := s.decode(s.handle.Query(ctx, stores.Read{Request: q.Encode(), Wait: q.Wait}))
		if err != nil || r.Status != kvstate.StatusMore {
			return onlyItem(r), err
		}
	}
	return s.getItem(ctx, key, false)
}

// awaitLines waits until the transactions before this one are done with all of the keys. The caller then reads
// them, because one of those transactions may have changed a key whose wait had already ended.
func (tx *Tx) awaitLines(ctx context.Context, keys []string) error {
	// A response does not say which keys have a line. For the others, the wait ends at once.
	waits, ctx := errgroup.WithContext(ctx)
	for _, key := range keys {
		waits.Go(func() error {
			_, err := tx.awaitKey(ctx, key)
			return err
		})
	}
	return waits.Wait()
}

// noteCommit accounts for the result of a commit with the current claim.
func (t *turn) noteCommit(err error) {
	if t.claim.Token != 0 {
		t.inLine = err != nil
	}
}

// noteConflict prepares the claim of the next attempt, after one that has failed on a key that it writes or only
// reads. took excludes the waits for turns. It reports whether the transaction is in line.
func (t *turn) noteConflict(took time.Duration, writes bool) bool {
	t.conflicts++

	// A slow transaction would hold up the others, and lose all the same.
	if took > kvstate.MaxPatience/2 || !t.store.handle.Supports(since.StoreTurns) {
		t.leave()
		return false
	}

	if !writes && t.claim.Token == 0 && t.conflicts < readerConflicts {
		return false
	}

	// The patience grows, in case the last was too short.
	t.claims++
	if t.claim.Token == 0 {
		t.claim.Token = t.store.owner.NewToken()
	}
	t.claim.Patience = min(max(2*took, minPatience)*time.Duration(t.claims), kvstate.MaxPatience)
	return t.inLine
}

// leave gives up the claim without a wait. It would lapse too, but many that lapse in turn would stop the key.
func (t *turn) leave() {
	s := t.store
	end := kvstate.Command{Type: kvstate.CommandCommit, Claim: t.claim}
	if t.inLine {
		s.handle.Go(func() {
			ctx, cancel := clock.CancelAfter(s.handle.Life(), kvstate.MaxPatience)
			defer cancel()
			_, _ = s.handle.Propose(ctx, end.Encode()) // the claim lapses otherwise
		})
	}

	t.claim = kvstate.Claim{}
	t.inLine = false
}
