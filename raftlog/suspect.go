package raftlog

import (
	"fmt"
	"slices"

	pb "go.etcd.io/raft/v3/raftpb"
)

// A node whose entries did not reach a quorum is suspect. In all its groups, it declines transfers
// and leaves elections to the others. It says so in its heartbeats, because nothing larger may get
// through. It stays suspect until a probe as large as an append has reached that quorum.

const (
	// suspectPeriods is the least time for which a node is suspect, in stall periods. It doubles
	// with each relapse, up to maxSuspectDoublings times, since a probe does not show every fault.
	suspectPeriods      = 6
	maxSuspectDoublings = 3
	// yieldElections is for how many election timeouts a suspect replica leaves an election to the
	// others. After that it may win, for it may be the only one with all committed entries.
	yieldElections = 6
	// hintElections is for how many election timeouts a peer's hintSuspect counts.
	hintElections = 4
)

// errSuspectTarget rejects a transfer that its target would decline.
var errSuspectTarget = Retry(fmt.Errorf("%w: replication from the target's node has stalled", ErrTransferFailed))

// suspects is the loop's knowledge of suspect nodes.
type suspects struct {
	peers map[NodeID]int // the tick of the last hintSuspect from each

	group     *Group      // in which this node last failed to commit; nil unless it is suspect
	nextProbe int         // tick
	reached   []ReplicaID // the voters of group that have acknowledged a probe
	crawled   bool        // its link was too slow, and no timed probe has shown otherwise
}

// suspectSelf makes this node suspect, or keeps it so, because it cannot commit in g.
func (l *loop) suspectSelf(g *Group, relapses int) {
	s := &l.suspects
	if s.group == nil {
		g.logger().Warn("entries do not reach nodes that respond to heartbeats; avoiding leadership")
		l.setSuspect(true)
	}

	hold := (suspectPeriods * l.h.cfg.stallPeriod()) << min(relapses, maxSuspectDoublings)
	s.group = g
	s.nextProbe = max(s.nextProbe, l.ticks+hold)
	s.reached = nil
}

func (l *loop) setSuspect(suspect bool) {
	for _, g := range l.groups {
		g.loop.core.suspect = suspect
	}
}

// yieldsElection reports whether the replica must not win a pre-vote yet.
func (c *Core) yieldsElection() bool {
	return c.suspect && c.ticks-max(c.leaderHeard, c.lastLed) < yieldElections*c.opts.ElectionTicks
}

// noteSuspect records that the sender of m is suspect, if m says so.
func (l *loop) noteSuspect(g *Group, from NodeID, m *pb.Message) {
	if hasHints(m) && m.GetRejectHint()&hintSuspect != 0 {
		l.exclusively(g, func() { l.suspects.peers[from] = l.ticks })
	}
}

// watchSuspects is called on each tick. It lists the suspect nodes, and probes if this is one.
func (l *loop) watchSuspects() {
	s := &l.suspects
	for node, heard := range s.peers {
		if l.ticks-heard > hintElections*l.h.cfg.ElectionTicks {
			delete(s.peers, node)
			continue
		}
		l.stalls = append(l.stalls, ReplicationStall{From: node})
	}

	if s.group != nil && l.ticks >= s.nextProbe {
		l.probeVoters(s.group)
	}
	if s.group != nil {
		l.stalls = append(l.stalls, ReplicationStall{From: l.h.cfg.Node})
	}
}

// probeVoters ends the suspicion if probes have reached a quorum of g, and otherwise sends more.
func (l *loop) probeVoters(g *Group) {
	s := &l.suspects
	core := g.loop.core
	reached := func(r ReplicaID) bool { return slices.Contains(s.reached, r) }
	gone := !g.loop.open(l) || core.removed || core.failed != nil // its voters are no longer known
	if gone || core.quorum(reached) {
		l.h.cfg.Logger.Info("no longer avoiding leadership")
		s.group = nil
		s.crawled = false
		l.setSuspect(false)
		return
	}

	// A large probe crosses a thin link too, and would fill it.
	if s.crawled = s.crawled && !l.linksHaveRecovered(g); s.crawled {
		return
	}

	s.nextProbe = l.ticks + l.h.cfg.stallPeriod()
	for _, p := range *g.peers.Load() {
		if p.replica == g.replica || !votes(core.conf, p.replica) || reached(p.replica) {
			continue
		}
		l.sendProbe(g, p.replica, 0, int(l.h.cfg.MaxMessageBytes))
	}
}

// sendProbe sends size bytes to a replica of g, whose acknowledgement repeats id.
func (l *loop) sendProbe(g *Group, to ReplicaID, id Index, size int) {
	probe := appendNotice([]byte{noticeVersion}, notice{kind: noticeProbe, group: g.id, from: g.replica, to: to, start: id})

	// Over TCP, a lost packet holds up its connection for good, so a probe must not share one
	// with heartbeats or acknowledgements.
	l.out.give(g.node(to), ClassBulk, appendPadding(probe, size))
}

// probeNotice handles a probe or its acknowledgement.
func (l *loop) probeNotice(n inboundNotice) {
	g := n.group
	s := &l.suspects
	switch {
	case n.kind == noticeProbe:
		l.out.notify(n.node, notice{kind: noticeProbed, group: g.id, from: g.replica, to: n.from, start: n.start})
	case n.start != 0: // too small to end a suspicion
		l.speeds.acknowledge(n.node, n.start)
		l.smallSpeeds.acknowledge(n.node, n.start)
	case g == s.group && votes(g.loop.core.conf, n.from) && !slices.Contains(s.reached, n.from):
		s.reached = append(s.reached, n.from)
	}
}
