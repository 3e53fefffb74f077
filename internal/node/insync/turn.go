package insync

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/standing"
	"github.com/stelelog/stele/internal/health/status"
	"github.com/stelelog/stele/raftlog"
)

// A Turn is a node's wait until it may stop. The zero value is a node that stays. It is safe for
// concurrent use.
//
// Nodes take turns without a quorum or a log, which a cluster that is being deleted loses. A node
// reports that it is leaving, and only then checks a last time, counting other leaving nodes as
// down. Of two nodes that do so at once, at least one therefore sees the other.
type Turn struct {
	mu      sync.Mutex
	waiters int
	claims  int // waiters that make their last check, or have passed it
}

// State returns what the node reports to the others.
func (t *Turn) State() status.Stop {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.claims > 0:
		return status.Leaving
	case t.waiters > 0:
		return status.Waiting
	}
	return ""
}

// Skip makes the node report that it is leaving, although it has not waited for its turn.
func (t *Turn) Skip() { t.add(&t.claims, 1) }

func (t *Turn) add(counter *int, n int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	*counter += n
}

// settleRounds is how often in a row a node must find that it may stop, if that depends on members
// that do not respond. They may only be slow.
const settleRounds = 4

// Wait returns nil when the node may stop, which it then must, or the error of ctx. view returns the
// local metadata. within is as for PlanStop. blocked is called after each check that has found that a
// stop would cause an outage, with the names of the members whose replicas are down, stopping or behind.
func (t *Turn) Wait(
	ctx context.Context,
	view func() View,
	source status.Source,
	within time.Duration,
	blocked func(cost Outage, awaited []string),
) error {
	t.add(&t.waiters, 1)
	defer t.add(&t.waiters, -1)

	stopping := map[raftlog.NodeID]bool{} // as of each member's last report
	judge := func(first sample) (sample, verdict) {
		v := view()
		last := gather(ctx, v, source.Node, source)
		for node, r := range last.reports {
			stopping[node] = r.Stop != "" || r.Stopping
		}
		return last, verdictOf(v, source.Node, first, last, stopping)
	}

	var first sample
	for rounds := 1; ; rounds++ {
		last, v := judge(first)
		if v.allows(rounds) {
			t.add(&t.claims, 1)
			if !v.shutdown {
				_, v = judge(first)
			}
			if v.allows(rounds) && ctx.Err() == nil {
				return nil
			}
			t.add(&t.claims, -1)
		}

		if ctx.Err() != nil { // which has cut the sample short
			return ctx.Err()
		}

		first = last
		if !v.cost.None() {
			rounds = 0
			blocked(v.cost, v.awaited)
		}

		if err := clock.Sleep(ctx, within/4+rand.N(within/2), nil); err != nil {
			return err
		}
	}
}

// A verdict is what a stop would cost, as far as waiting can help.
type verdict struct {
	cost     Outage
	awaited  []string // the other members on which the groups in cost cannot count
	shutdown bool     // the whole cluster is stopping
	certain  bool     // it does not rest on the silence of a member
}

// allows reports whether the node may stop, after so many checks in a row have found no cost.
func (v verdict) allows(rounds int) bool {
	return v.cost.None() && (v.certain || rounds >= settleRounds)
}

// verdictOf decides from two samples, as outageOf does, and from which members are stopping.
func verdictOf(v View, self raftlog.NodeID, first, last sample, stopping map[raftlog.NodeID]bool) verdict {
	var stop, stay, silent int
	for _, m := range v.Members {
		switch {
		case m.Node == self:
		case stopping[m.Node]:
			stop++
		case last.responded(m.Node):
			stay++
		default:
			silent++
		}
	}

	if stop > 0 && stay == 0 {
		return verdict{shutdown: true, certain: silent == 0}
	}

	result := verdict{certain: true}
	// matters reports whether a group can survive a stop at all, and still has a majority to lose.
	matters := func(configs [][]raftlog.NodeID, hasLeader bool) bool {
		if !slices.ContainsFunc(configs, func(voters []raftlog.NodeID) bool { return len(voters) >= 3 }) {
			return false
		}
		offline := !hasLeader && slices.ContainsFunc(configs, func(voters []raftlog.NodeID) bool {
			return len(voters) > 0 && !standing.Majority(voters, last.responded)
		})
		result.certain = result.certain && !offline
		return !offline
	}

	outage := outageOf(v, self, first, last)
	result.cost.Metadata = outage.Metadata && matters(v.metadataVoters(), last.ready[self])
	for _, p := range outage.Partitions {
		if matters(last.voters(p), last.active[replica{p.Group, self}]) {
			result.cost.Partitions = append(result.cost.Partitions, p)
		}
	}
	result.awaited = awaited(v, self, result.cost, first, last)
	return result
}

// awaited returns the names of the members, other than self, on which the groups of an outage cannot count.
func awaited(v View, self raftlog.NodeID, o Outage, first, last sample) []string {
	var nodes []raftlog.NodeID
	if o.Metadata {
		nodes = slices.DeleteFunc(slices.Concat(v.metadataVoters()...), last.votes)
	}
	for _, p := range o.Partitions {
		nodes = append(nodes, slices.DeleteFunc(slices.Concat(last.voters(p)...), serves(p, first, last))...)
	}
	return v.names(slices.DeleteFunc(nodes, func(n raftlog.NodeID) bool { return n == self }))
}
