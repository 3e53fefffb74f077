package raftlog

import (
	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// visitFollowers calls f for each follower that has responded recently. It does
// nothing unless this replica is the leader and may send.
func (c *Core) visitFollowers(f func(ReplicaID, tracker.Progress)) {
	if c.failed != nil || !c.isLeader() || c.yielding.muted {
		return
	}
	// isLeader reflects the last Ready; raft may have stepped down since.
	if now := c.node.BasicStatus(); now.RaftState != raft.StateLeader || Term(now.GetTerm()) != c.hard.Term {
		return
	}
	c.node.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
		if heard, _ := c.contacts.since(ReplicaID(id), c.ticks); heard >= 0 && heard <= 2*c.opts.ElectionTicks {
			f(ReplicaID(id), pr)
		}
	})
}

// followerProgress returns the progress of r if visitFollowers visits it.
func (c *Core) followerProgress(r ReplicaID) (progress tracker.Progress, ok bool) {
	c.visitFollowers(func(id ReplicaID, pr tracker.Progress) {
		if id == r {
			progress, ok = pr, true
		}
	})
	return progress, ok
}

// sendSlice has raft send s to a follower, followed by the entries in memory if s
// reaches them. It returns how many entries of s were sent.
//
// RawNode has no call to resume replication, so sendSlice steps heartbeat responses.
// They carry no read context and are stepped only while raft already counts the
// follower as active, so they confirm neither a read nor a quorum.
func (c *Core) sendSlice(to ReplicaID, s *logSlice) int {
	pr, ok := c.followerProgress(to)
	if !ok || !pr.RecentActive || Index(pr.Next) != s.prev+1 {
		return 0
	}
	c.tail.loaded = s
	defer func() { c.tail.loaded = nil }()
	resume := &pb.Message{
		Type: pb.MsgHeartbeatResp.Enum(), From: new(uint64(to)), To: new(uint64(c.self)), Term: new(uint64(c.hard.Term)),
	}
	for next := uint64(0); ok && pr.Next > next && Index(pr.Next) <= c.last && !pr.IsPaused(); pr, ok = c.followerProgress(to) {
		next = pr.Next
		c.guard("catch-up", func() error { return c.node.Step(resume) })
	}
	return s.taken
}

// sendProbe sends an empty append, which the follower acknowledges if it has the
// given committed entry and rejects otherwise. The caller has checked
// followerProgress.
func (c *Core) sendProbe(to ReplicaID, index Index, term Term) {
	c.out = append(c.out, &pb.Message{
		Type: pb.MsgApp.Enum(), From: new(uint64(c.self)), To: new(uint64(to)), Term: new(uint64(c.hard.Term)),
		Index: new(uint64(index)), LogTerm: new(uint64(term)), Commit: new(uint64(c.hard.Commit)),
	})
}

// quorumLags reports whether too few voters are up to date for the group to commit.
func (c *Core) quorumLags() bool {
	current := 1
	c.visitFollowers(func(_ ReplicaID, pr tracker.Progress) {
		if !pr.IsLearner && Index(pr.Next) > c.tail.prev {
			current++
		}
	})
	return current <= len(c.conf.Voters)/2
}
