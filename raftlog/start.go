package raftlog

import (
	"math/bits"

	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/storage"
)

// A replica that has just opened knows no leader, and raft would leave it so until a heartbeat or
// an election timeout. This file shortens that wait. One replica of the group, the starter, begins
// a pre-vote at once. The others announce that they are open, upon which the leader sends a
// heartbeat, or the starter repeats the request that they have missed. So the order in which the
// replicas open does not matter.
//
// Raft decides each election as usual. In particular, voters that hear a leader ignore the pre-vote.

// CampaignFirst makes the replica of a new group seek election now, instead of after a
// random timeout. Call it on one replica of the group, which then normally becomes its
// first leader. It does nothing once the group has had an election. It does not block,
// and is safe for concurrent use.
func (g *Group) CampaignFirst() {
	g.whileOpen(func(l *loop) {
		core := g.loop.core
		if core.last == creationIndex && core.hard.Vote == 0 {
			g.loop.starter = starter{active: true, first: true, from: core.hard}
			l.campaignAsStarter(g)
		}
	})
}

// SeekLeader gets a replica that has just opened a leader without waiting for a timer. Call it on every
// replica, once [Host.HandleFrame] receives the node's frames. Leave it out when you reopen a replica
// that has failed, so that another one leads.
//
// If the group has a leader, that contacts the replica at once and stays leader. Otherwise the previous
// leader seeks election as soon as a majority is open, unless its host has Config.CrashLoop. A replica first
// replays its committed entries. A new group needs [Group.CampaignFirst] too. SeekLeader does not block, and
// is safe for concurrent use.
func (g *Group) SeekLeader() {
	g.whileOpen(func(l *loop) {
		// The entries may change the voters, and raft drops a campaign while such a change is unapplied.
		if g.loop.core.replaying() {
			g.loop.seeksAfterReplay = true
			return
		}

		if g.loop.core.soleVoter() { // its election needs no message, and no other replica can lead
			g.loop.core.campaignIn(g.loop.core.hard.Term)
			l.touch(g)
			return
		}

		if !g.loop.seeking {
			g.loop.seeking = true
			l.seekers.waiting = append(l.seekers.waiting, g)
		}
		l.runSeekers()
	})
}

// replaying reports whether the replica has yet to apply committed entries that it had when it opened.
func (c *Core) replaying() bool { return c.applied < min(c.hard.Commit, c.replayEnd) }

// resumeSeeking is called after g has applied entries. It repeats a call of SeekLeader that waited for them.
func (g *Group) resumeSeeking() {
	if g.loop.seeksAfterReplay && !g.loop.core.replaying() {
		g.loop.seeksAfterReplay = false
		g.SeekLeader()
	}
}

// whileOpen makes the loop call f with the core's state up to date, unless g is closed by then.
func (g *Group) whileOpen(f func(*loop)) {
	l := g.host.loop
	g.host.mailbox.post(func(in *inbox) {
		in.calls = append(in.calls, func() {
			if g.loop.open(l) {
				l.processIfDirty(g)
				f(l)
			}
		})
	})
}

// seekers holds the calls of SeekLeader. A host serves reviewsPerTick of them in a tick, because
// thousands of simultaneous elections would time each other out.
type seekers struct {
	waiting []*Group // each at most once, earliest first
	served  int      // in this tick
}

// runSeekers serves as many calls of SeekLeader as this tick still allows.
func (l *loop) runSeekers() {
	s := &l.seekers
	for len(s.waiting) > 0 && s.served < reviewsPerTick {
		g := s.waiting[0]
		s.waiting[0] = nil
		s.waiting = s.waiting[1:]
		g.loop.seeking = false

		if g.loop.open(l) && l.seekLeader(g) {
			s.served++
		}
	}
}

// seekLeader announces g to the other voters, and campaigns if g led last. It reports whether g needed that.
func (l *loop) seekLeader(g *Group) bool {
	l.processIfDirty(g)
	core := g.loop.core
	if core.status.Leader != 0 || core.failed != nil || core.removed || l.closing.self {
		return false
	}

	for _, r := range core.conf.Voters {
		if node := g.node(r); node != 0 && r != g.replica {
			l.pingFirst(node)
			l.out.notify(node, notice{kind: noticeOpened, group: g.id, from: g.replica, to: r})
		}
	}

	// A leader has voted for itself, and has every committed entry. If it keeps crashing, it would win
	// each time, because the others still wait for their timeouts.
	if core.hard.Vote == g.replica && !l.h.cfg.CrashLoop {
		g.loop.starter = starter{active: true, from: core.hard}
		l.campaignAsStarter(g)
	}
	return true
}

// pingFirst pings a node to which this host has no link yet. The first ping tells the node of this host's restart,
// upon which its replicas forget their leaders on this node. That must come before this node leads again.
func (l *loop) pingFirst(node NodeID) {
	if l.enableLinks() && l.links.find(node) == nil {
		l.ping(l.link(node))
	}
}

// peerOpened handles the notice that another replica of g has opened without a leader.
func (l *loop) peerOpened(g *Group, node NodeID) {
	l.peerRestarted(node)

	l.processIfDirty(g)
	if g.loop.core.isLeader() {
		l.touch(g)
		g.loop.core.stepLocal(pb.MsgBeat)
		return
	}
	l.campaignAsStarter(g)
}

// starter is the state of the one replica that campaigns without waiting for a timeout. If all
// replicas without a leader did, they would split the vote.
type starter struct {
	active bool
	first  bool              // the group is new
	from   storage.HardState // when it became the starter
}

// campaignAsStarter begins a pre-vote if g is the starter, and no election has taken place since.
func (l *loop) campaignAsStarter(g *Group) {
	s := &g.loop.starter
	if !s.active {
		return
	}

	l.processIfDirty(g)
	core := g.loop.core
	if core.hard.Term != s.from.Term || core.hard.Vote != s.from.Vote || core.status.Leader != 0 {
		*s = starter{}
		return
	}

	core.campaignIn(core.hard.Term)
	l.touch(g)
}

// repeatFirstCampaign is called on each tick of an awake group. The other replicas of a new group may
// open without a notice, so its starter tries again at ticks 1, 2, 4 and so on, until raft's timer takes over.
func (l *loop) repeatFirstCampaign(g *Group) {
	ticks := g.loop.core.ticks
	if g.loop.starter.first && ticks < l.h.cfg.ElectionTicks && bits.OnesCount(uint(ticks)) == 1 {
		l.campaignAsStarter(g)
	}
}
