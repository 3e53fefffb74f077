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

// leaderMaySleep reports whether this replica is an idle leader whose followers need
// nothing from it. Each follower must be either linked and up to date, or unlinked
// and silent, and the former must make a quorum.
func (c *Core) leaderMaySleep(linked func(ReplicaID) bool) bool {
	if !c.leaderActive() || c.disk != DiskGood || c.handingOver() || c.confPending() || !c.confSafe() ||
		!c.idle() || !c.quorum(linked) {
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
	return c.idle() && c.taught && ReplicaID(c.soft.Lead) == leader && c.hard.Term == term && c.last == last
}

// heardRecently reports whether r responded to this leader within an election timeout.
func (c *Core) heardRecently(r ReplicaID) bool {
	heard, _ := c.contacts.since(r, c.ticks)
	return heard >= 0 && heard <= c.opts.ElectionTicks
}

// quorum reports whether this replica and those for which ok is true are a quorum.
func (c *Core) quorum(ok func(ReplicaID) bool) bool {
	majority := func(voters []ReplicaID) bool {
		n := 0
		for _, r := range voters {
			if r == c.self || ok(r) {
				n++
			}
		}
		return n > len(voters)/2
	}
	return majority(c.conf.Voters) && (!isJoint(c.conf) || majority(c.conf.VotersOutgoing))
}

// heardWhileAsleep records that the node of r was last heard ago ticks ago.
func (c *Core) heardWhileAsleep(r ReplicaID, ago int) {
	if !c.isLeader() {
		c.leaderHeard = max(c.leaderHeard, c.ticks-ago)
	} else if p := c.contacts.find(r); p != nil {
		p.heard, p.indirect = max(p.heard, c.ticks-ago), true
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
	if role := c.role(); (role == RoleUnattached || role == RoleProspective) && c.hard.Term == term && c.disk != DiskStalled {
		c.guard("campaign", c.node.Campaign)
	}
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
