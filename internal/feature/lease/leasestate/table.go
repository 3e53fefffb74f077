// Package leasestate is the state machine behind package topic/lease.
//
// The replicated state has no times of day. Each replica measures a lease's TTL on its own monotonic
// clock, from when it applied the last renewal, and then proposes the expiry of that renewal.
// The holder measures from before it sent the renewal. It therefore gives up first, whichever
// replica proposes, and whatever the wall clocks say.
//
// So that a restart does not start the TTL again, the leader logs ticks while there are long leases.
// Each says how much time its proposer has seen pass since the last, which adds to the age of the
// leases that were renewed before that one. Time in which no replica runs does not count.
//
// Waiters are in a replicated queue, which costs no writes while they wait. See [queue].
//
// The state is small, so it is kept in memory and restored from a snapshot at each start.
package leasestate

import (
	"time"

	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/storage"
)

// A table is the replicated state.
type table struct {
	// bias is added to the recovery epoch that forms the high bits of fencing tokens. Unlike a
	// lower bound for tokens, it lets a later forced recovery raise them too.
	bias   uint32
	base   uint64 // of the tokens since the last restore; 0 before the first OpRestored
	leases map[string]Lease
	tick   uint64 // revision of the last OpTick, or 0

	queues  map[string]*queue // of the names that have waiters
	waiters int               // in all of them
}

func newTable() table { return table{leases: map[string]Lease{}, queues: map[string]*queue{}} }

func (t *table) describe(name string, held Status) Response {
	l, ok := t.leases[name]
	if !ok {
		return Response{Status: StatusFree}
	}
	return Response{held, l.Token, l.Value}
}

// age adds d to the age of the leases that were renewed before the last tick.
func (t *table) age(d time.Duration) {
	for name, l := range t.leases {
		if l.Renewal < t.tick {
			l.age = min(l.age+d, l.TTL)
			t.leases[name] = l
		}
	}
}

func (t *table) apply(c Command, epoch uint32, offset storage.Offset) Response {
	revision := stores.Revision(epoch, offset)
	defer t.settle(c.Name, revision)

	l, held := t.leases[c.Name]
	switch {
	case c.Op == OpAdvance:
		t.advance(c.Token, epoch, offset)

	case c.Op == OpRestored:
		t.rebase(c.Token, epoch)

	case c.Op == OpTick:
		if c.Renewal == t.tick {
			t.age(c.TTL)
			t.tick = revision
		}
		return Response{Status: StatusHeld}

	case !held && (c.Op == OpAcquire || (c.Op.acquires() && t.queues[c.Name].admits(c))): // a new grant
		t.leave(c)
		if len(t.leases) >= MaxLeases {
			return Response{Status: StatusFull}
		}
		l = c.Lease
		l.Token = t.token(epoch, offset)
		fallthrough

	case held && ((c.Op.acquires() && c.Owner == l.Owner) || (c.Op == OpRenew && c.Token == l.Token)): // a renewal
		if !l.broken {
			l.Renewal = revision
			l.age = 0
			t.leases[c.Name] = l
			return Response{Status: StatusGranted, Token: l.Token}
		}
		if c.Op > OpTick { // older callers do not know the status
			return t.describe(c.Name, StatusBroken)
		}

	case c.Op == OpQueue:
		if ticket, ok := t.join(c, revision); ok {
			return Response{Status: StatusQueued, Token: ticket}
		}

	case c.Op == OpSkip:
		t.skip(c, revision)

	case held && (c.Op == OpBreak || c.Op == OpRevoke) && (c.Token == 0 || c.Token == l.Token):
		l.broken = true
		t.leases[c.Name] = l
		if c.Op == OpRevoke {
			delete(t.leases, c.Name)
		}
		return Response{StatusBroken, l.Token, l.Value}

	case c.Op == OpRelease && c.Owner != l.Owner:
		t.leave(c)

	case c.Op == OpRelease, c.Op == OpExpire && c.Renewal == l.Renewal:
		delete(t.leases, c.Name)
	}

	return t.describe(c.Name, StatusHeld)
}
