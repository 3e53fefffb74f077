package raftlog

import (
	"slices"

	"go.uber.org/zap"
)

// A leader cannot send to a replica whose node it does not know. A learner never sends first, so
// the leader cannot learn its node from a message either. This file warns of such replicas.

// unknownPeer is a replica in a leader's configuration whose node the leader does not know.
type unknownPeer struct {
	replica ReplicaID
	checks  int // consecutive ones that found it
}

// checkPeers is called on each tick, and looks at the groups once per stall period. It logs at
// most one line each time, and reports a group only once while the same node stays unknown.
func (l *loop) checkPeers() {
	if l.ticks%l.h.cfg.stallPeriod() != 0 {
		return
	}

	var due []*Group
	for _, g := range l.groups {
		u := &g.loop.unknownPeer
		if r := l.findUnknownPeer(g); r != u.replica {
			*u = unknownPeer{replica: r}
		}
		if u.replica == 0 {
			continue
		}

		// A caller that takes its map from another group, as from the metadata, may be late.
		u.checks++
		if u.checks == reportAfterPeriods {
			due = append(due, g)
		}
	}

	if len(due) > 0 {
		due[0].logger().Warn("the leader cannot replicate to a peer whose node it does not know; "+
			"every replica needs the whole map from GroupOptions.Peers or Group.UpdatePeers",
			zap.Stringer("peer", due[0].loop.unknownPeer.replica),
			zap.Int("groups", len(due)))
	}
}

// findUnknownPeer returns a replica to which the leader of g cannot send, or 0.
func (l *loop) findUnknownPeer(g *Group) ReplicaID {
	// Only a leader's configuration is current. Another replica's may list peers that left long ago.
	core := g.loop.core
	if !core.isLeader() || core.failed != nil {
		return 0
	}

	unknown := func(r ReplicaID) bool {
		if r == g.replica || g.node(r) != 0 {
			return false
		}
		// The map may drop a replica before the configuration does, as after a canceled move.
		return l.h.cfg.Removed == nil || !l.h.cfg.Removed(g.id, r)
	}
	for _, replicas := range [][]ReplicaID{core.conf.Voters, core.conf.VotersOutgoing, core.conf.Learners} {
		if i := slices.IndexFunc(replicas, unknown); i >= 0 {
			return replicas[i]
		}
	}
	return 0
}
