package peers

import (
	"context"
	"sync"
	"sync/atomic"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
)

// A client's entrance may have lost its link to a member that the other members still reach. A detour has only one
// relay, so the client must then change its entrance.

// entranceReach returns the members that are not down, and how many of them answer through the entrance. It returns no
// members if one answers directly, since that one can relay.
func (ls links) entranceReach() (members []raftlog.NodeID, reached int) {
	for node, l := range ls {
		switch {
		case l.up():
			return nil, 0
		case l.down:
			continue
		case l.via != 0 && l.viaMissed < brokenAfter:
			reached++
		}
		members = append(members, node)
	}
	return members, reached
}

// reviewEntrance tries one of a client's other addresses if its entrance does not reach all members. That address
// becomes the entrance if it reaches more.
func (n *Network) reviewEntrance(ctx context.Context) {
	p := n.prober
	p.mu.Lock()
	candidate := &n.entrances[p.mu.round%uint64(len(n.entrances))]
	members, reached := p.mu.links.entranceReach()
	p.mu.Unlock()

	// A client that knows the members by their own addresses needs no entrance.
	current := n.entrance.Load()
	if current == nil || n.roster.Load().nodeAt(*current) != 0 {
		return
	}
	if reached == len(members) || *current == *candidate {
		return
	}

	ctx, cancel := clock.CancelAfter(ctx, probeInterval)
	defer cancel()

	var answered atomic.Int64
	var calls sync.WaitGroup
	for _, to := range members {
		calls.Go(func() {
			if _, err := n.callRelay(ctx, *candidate, envelope{hop: toRelay, to: to, method: probeMethod}, nil); err == nil {
				answered.Add(1)
			}
		})
	}
	calls.Wait()

	if int(answered.Load()) > reached {
		n.entrance.CompareAndSwap(current, candidate)
	}
}
