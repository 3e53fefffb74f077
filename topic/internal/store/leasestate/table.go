// Package leasestate is the state machine behind package topic/lease.
//
// The replicated state has no times. Each replica measures a lease's TTL on its own monotonic
// clock, from when it applied the last renewal, and then proposes the expiry of that renewal.
// The holder measures from before it sent the renewal. It therefore gives up first, whichever
// replica proposes, and whatever the wall clocks say. A restart only lengthens a lease.
//
// The state is small, so it is kept in memory and restored from a snapshot at each start.
package leasestate

import (
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/store/stores"
)

// A table is the replicated state.
type table struct {
	// bias is added to the recovery epoch that forms the high bits of fencing tokens. Unlike a
	// lower bound for tokens, it lets a later forced recovery raise them too.
	bias   uint32
	leases map[string]Lease
}

func (t *table) describe(name string, held Status) Response {
	l, ok := t.leases[name]
	if !ok {
		return Response{Status: StatusFree}
	}
	return Response{held, l.Token, l.Value}
}

func (t *table) apply(c Command, epoch uint32, offset storage.Offset) Response {
	l, held := t.leases[c.Name]
	switch {
	case c.Op == OpAdvance:
		if above := stores.EpochOf(c.Token) + 1; above > epoch+t.bias {
			t.bias = above - epoch
		}
	case !held && c.Op == OpAcquire:
		if len(t.leases) >= MaxLeases {
			return Response{Status: StatusFull}
		}
		l = c.Lease
		l.Token = stores.Revision(epoch+t.bias, offset)
		fallthrough
	case held && (c.Op == OpAcquire && c.Owner == l.Owner || c.Op == OpRenew && c.Token == l.Token):
		l.Renewal = stores.Revision(epoch, offset)
		t.leases[c.Name] = l
		return Response{Status: StatusGranted, Token: l.Token}
	case c.Op == OpRelease && c.Owner == l.Owner, c.Op == OpExpire && c.Renewal == l.Renewal:
		delete(t.leases, c.Name)
	}
	return t.describe(c.Name, StatusHeld)
}
