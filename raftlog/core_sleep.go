package raftlog

import (
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// idle reports whether the replica has applied its whole log and has nothing in
// progress that needs ticks.
func (c *Core) idle() bool {
	return c.failed == nil && !c.removed && c.applied == c.last && !c.reading() && !isJoint(c.conf) && !c.HasEffects()
}

func (c *Core) reading() bool {
	return c.reads.active || len(c.reads.queued) > 0 || len(c.reads.inRound) > 0
}

// leaderMaySleep reports whether this replica is an idle leader whose followers need nothing
// from it. Each follower must be either up to date on a connected node, or silent on a
// disconnected one, and the former must make a quorum.
func (c *Core) leaderMaySleep(linked func(ReplicaID) bool) bool {
	stableLeader := c.leaderActive() && c.disk == DiskGood && !c.transferring() && !c.confPending() && c.confSafe()
	if !stableLeader || !c.idle() || !c.quorum(linked) {
		return false
	}

	ok := true
	c.node.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		switch r := ReplicaID(id); {
		case r == c.self:
		case linked(r):
			// Without RecentActive, the first quorum check after waking could fail.
			ok = ok && c.heardRecently(r) && !c.contacts.find(r).indirect && pr.RecentActive && Index(pr.Match) == c.last
		default:
			ok = ok && !c.heardRecently(r)
		}
	})
	return ok
}

// followerMaySleep reports whether this replica is idle and agrees with its leader.
func (c *Core) followerMaySleep(leader ReplicaID, term Term, last Index) bool {
	return c.idle() && c.leaderConfirmed && ReplicaID(c.soft.Lead) == leader && c.hard.Term == term && c.last == last
}

// heardRecently reports whether r responded to this leader within an election timeout.
func (c *Core) heardRecently(r ReplicaID) bool {
	heard, _ := c.contacts.since(r, c.ticks)
	return heard >= 0 && heard <= c.opts.ElectionTicks
}

// quorum reports whether this replica and those for which ok is true are a quorum.
func (c *Core) quorum(ok func(ReplicaID) bool) bool {
	return isQuorum(c.conf, func(r ReplicaID) bool { return r == c.self || ok(r) })
}

// isQuorum reports whether the replicas for which ok is true are a quorum of conf.
func isQuorum(conf ConfState, ok func(ReplicaID) bool) bool {
	majority := func(voters []ReplicaID) bool {
		n := 0
		for _, r := range voters {
			if ok(r) {
				n++
			}
		}
		return n > len(voters)/2
	}
	return majority(conf.Voters) && (!isJoint(conf) || majority(conf.VotersOutgoing))
}

// heardWhileAsleep records a contact with the node of r that happened the given number of ticks
// ago, while the group was idle and not ticked.
func (c *Core) heardWhileAsleep(r ReplicaID, ago int) {
	if !c.isLeader() {
		c.leaderHeard = max(c.leaderHeard, c.ticks-ago)
	} else if p := c.contacts.find(r); p != nil {
		p.heard = max(p.heard, c.ticks-ago)
		p.indirect = true
	}
}

// tickPaused is Tick without advancing raft's election timer.
func (c *Core) tickPaused() {
	c.ticks++
	if c.isLeader() && c.ticks%c.opts.HeartbeatTicks == 0 {
		c.stepLocal(pb.MsgBeat)
	}
	c.afterTick()
}

// stepLocal steps a message that raft normally sends to itself on a tick. RawNode
// accepts those only from one of its local threads.
func (c *Core) stepLocal(t pb.MessageType) {
	c.guard("local step", func() error {
		return c.node.Step(&pb.Message{Type: t.Enum(), From: new(raft.LocalAppendThread)})
	})
}

// stepDown makes a leader with other voters a follower in the same term. The first
// quorum check marks all followers inactive, and the second one fails.
func (c *Core) stepDown() {
	c.stepLocal(pb.MsgCheckQuorum)
	c.stepLocal(pb.MsgCheckQuorum)
}

// dropLeader makes a follower forget its leader, so that it grants votes at once.
func (c *Core) dropLeader() { c.guard("forget leader", c.node.ForgetLeader) }

// campaignIn starts a pre-vote if the replica is a voter, still in term, without a leader.
func (c *Core) campaignIn(term Term) {
	role := c.role()
	leaderless := role == RoleUnattached || role == RoleProspective
	if leaderless && c.hard.Term == term && c.disk != DiskStalled {
		c.guard("campaign", c.campaign)
	}
}

// campaign starts a pre-vote, unless that would abandon an election that has passed its pre-vote. It
// queries raft, because a replica's own vote can complete the pre-vote after the last Ready.
func (c *Core) campaign() error {
	if c.node.BasicStatus().RaftState == raft.StateCandidate {
		return nil
	}
	return c.node.Campaign()
}

// successionRank returns the position of self in the order in which voters try to
// replace a lost leader. All replicas compute the same order, and it varies between
// groups so that leaderships spread. A non-voter has rank 0.
func successionRank(group GroupID, voters []ReplicaID, leader, self ReplicaID) int {
	others := slices.DeleteFunc(slices.Sorted(slices.Values(voters)), func(r ReplicaID) bool { return r == leader })
	at := slices.Index(others, self)
	if at < 0 {
		return 0
	}

	// Placement is round-robin, so the group id is hashed.
	return (at + int(uint64(group)*0x9e3779b97f4a7c15>>40)) % len(others)
}

// With thousands of active groups, ticks and heartbeats take a large share of the CPU.
// Healthy groups on such a host coast. A follower defers its ticks, and the next message
// from its leader cancels them. A leader sends fewer heartbeats. Raft is given the
// deferred ticks before any of them could matter, so timeouts keep their length.

// crowdedGroups is the number of ticking groups above which a host saves CPU by letting healthy
// ones defer ticks and send fewer heartbeats.
const crowdedGroups = 64

// mayCoast reports whether g may defer its tick and send fewer heartbeats.
func (l *loop) mayCoast(g *Group) bool {
	return l.links.enabled && len(l.awake) > crowdedGroups && g.id != MetadataGroup &&
		len(g.loop.transfers) == 0 && len(g.loop.lagging) == 0 && g.loop.core.mayCoast()
}

// coastTicks returns the heartbeat interval of a leader that sends fewer heartbeats because its
// host has many active groups.
func (o *CoreOptions) coastTicks() int {
	return max(o.HeartbeatTicks, min(o.ElectionTicks/2, 2*o.HeartbeatTicks+1))
}

// silence returns the ticks since the replica heard its leader or, on a leader, the
// least and most ticks since it heard each follower.
func (c *Core) silence() (shortest, longest int) {
	if !c.isLeader() {
		return c.ticks - c.leaderHeard, c.ticks - c.leaderHeard
	}

	shortest = c.ticks
	for _, p := range c.contacts.peers {
		shortest = min(shortest, c.ticks-p.heard)
		longest = max(longest, c.ticks-p.heard)
	}
	return shortest, longest
}

// mayCoast reports whether the replica may defer its ticks: it is in contact with its group and
// has nothing in progress that needs raft's timers.
func (c *Core) mayCoast() bool {
	_, longest := c.silence()
	healthy := c.failed == nil && !c.removed && c.disk == DiskGood
	inContact := c.soft.Lead != raft.None && longest < min(c.opts.coastTicks()+c.opts.HeartbeatTicks, c.opts.ElectionTicks-1)
	if !healthy || !inContact || c.reading() {
		return false
	}
	if !c.isLeader() {
		return c.leaderConfirmed
	}

	// A leader that has just woken does not know how far its followers' timers have run.
	woken := slices.ContainsFunc(c.contacts.peers, func(p contact) bool { return p.indirect })
	followers := len(c.conf.Voters) + len(c.conf.Learners) - 1
	return c.leaderActive() && !c.transferring() && !isJoint(c.conf) && !c.confPending() && c.confSafe() &&
		len(c.contacts.peers) == followers && !woken
}

// coast advances time by one tick but defers passing the tick to raft. It may be used only while
// mayCoast is true. If paused is true, the tick does not count towards the election timer. If
// beat is true, a leader sends heartbeats.
func (c *Core) coast(beat, paused bool) {
	c.ticks++
	if !paused {
		c.deferredTicks++
	}
	if beat && c.isLeader() {
		c.tickRaft(c.opts.HeartbeatTicks)
		c.deferredTicks -= c.opts.HeartbeatTicks
	}
	c.afterTick()
}

// replayDeferredTicks gives raft the deferred ticks once the time without contact is about to
// reach an election timeout. Earlier, they would only cause a burst of heartbeats.
func (c *Core) replayDeferredTicks() {
	if c.deferredTicks <= 0 {
		return
	}
	if shortest, _ := c.silence(); shortest >= c.opts.ElectionTicks-1 {
		c.tickRaft(c.deferredTicks)
		c.deferredTicks = 0
	}
}

func (c *Core) tickRaft(n int) {
	c.guard("tick", func() error {
		for range n {
			c.node.Tick()
		}
		return nil
	})
}
