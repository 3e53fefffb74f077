package raftlog

import (
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// behindEvery is the interval, in election timeouts, between reports that a replica needs a
// snapshot. It is one second with the defaults.
const behindEvery = 2

// behind tracks followers that need entries before the start of the leader's log. Snapshots are
// transferred outside raft, so the raft storage always reports that none is available. Raft
// requests one again on each heartbeat response, which reveals such followers.
type behind struct {
	reported []behindReport
	pending  []ReplicaID // to be reported
}

type behindReport struct {
	replica ReplicaID
	at      int // tick
}

func (b *behind) reset() {
	b.reported = b.reported[:0]
	b.pending = b.pending[:0]
}

// note reports r, unless it was reported less than every ticks ago.
func (b *behind) note(r ReplicaID, now, every int) {
	for i := range b.reported {
		if t := &b.reported[i]; t.replica == r {
			if now-t.at >= every {
				t.at = now
				b.pending = append(b.pending, r)
			}
			return
		}
	}
	b.reported = append(b.reported, behindReport{r, now})
	b.pending = append(b.pending, r)
}

// awaitsSnapshot reports whether the leader has lately found that follower r needs a snapshot.
func (c *Core) awaitsSnapshot(r ReplicaID) bool {
	return slices.ContainsFunc(c.behind.reported, func(b behindReport) bool {
		return b.replica == r && c.ticks-b.at <= 2*behindEvery*c.opts.ElectionTicks
	})
}

// findBehind finds the followers that need a snapshot, if raft has requested one.
func (c *Core) findBehind() {
	if !c.tail.snapshotRequested {
		return
	}
	c.tail.snapshotRequested = false
	if !c.isLeader() {
		return
	}

	c.guard("progress", func() error {
		c.node.WithProgress(func(id uint64, _ raft.ProgressType, pr tracker.Progress) {
			if r := ReplicaID(id); r != c.self && Index(pr.Next) <= c.tail.start {
				c.behind.note(r, c.ticks, behindEvery*c.opts.ElectionTicks)
			}
		})
		return nil
	})
}

// NeedsSnapshot reports whether this replica needs a snapshot, given a notice from leader that
// its log begins after start. It ignores notices that are not from the current leader and term.
// If the replica already has start, it acknowledges its position to the leader instead.
func (c *Core) NeedsSnapshot(leader ReplicaID, term Term, start Index) bool {
	if !c.follows(leader, term) {
		return false
	}

	c.leaderStart = start
	if c.durableCommit() >= start {
		c.ackCommitted(leader)
		return false
	}
	return true
}

// follows reports whether this replica follows leader in term, and Effects has returned that
// term for writing. It queries raft, which may have learned the leader since the last Ready.
func (c *Core) follows(leader ReplicaID, term Term) bool {
	if c.failed != nil || c.retired || c.hard.Term != term {
		return false
	}

	var now raft.BasicStatus
	c.guard("status", func() error {
		now = c.node.BasicStatus()
		return nil
	})
	return leader != c.self && ReplicaID(now.Lead) == leader && Term(now.GetTerm()) == term
}

// durableCommit returns the highest index that this replica can acknowledge without an append: both
// the entry and its commit are durable, so every later leader has it.
func (c *Core) durableCommit() Index { return min(c.durable.Commit, c.tail.last()) }

// ackHeartbeat acknowledges the durable commit index if a heartbeat shows that the leader is unaware
// of it, because the replica is new to the leader or was reset to a snapshot. Raft would probe
// with appends, but cannot if the probe index precedes the start of its log.
func (c *Core) ackHeartbeat(m *pb.Message) {
	if m.GetType() == pb.MsgHeartbeat && Index(m.GetCommit()) < c.durableCommit() &&
		c.follows(ReplicaID(m.GetFrom()), Term(m.GetTerm())) {
		c.ackCommitted(ReplicaID(m.GetFrom()))
	}
}

// ackCommitted acknowledges the durable commit index. Like any response, the message waits until its
// term is durable.
func (c *Core) ackCommitted(leader ReplicaID) {
	ack := &pb.Message{
		Type:  pb.MsgAppResp.Enum(),
		From:  new(uint64(c.self)),
		To:    new(uint64(leader)),
		Term:  new(uint64(c.hard.Term)),
		Index: new(uint64(c.durableCommit())),
	}
	if err := c.release([]*pb.Message{ack}, func(p *pendingAppend) bool { return p.vote }); err != nil {
		c.Fail(err)
	}
}

// visitFollowers calls f for each follower that has responded recently. It does
// nothing unless this replica is the leader and may send.
func (c *Core) visitFollowers(f func(ReplicaID, tracker.Progress)) {
	if c.failed != nil || !c.isLeader() || c.resignation.muted {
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

// followerProgress returns raft's progress of follower r, if this replica is the leader, may
// send, and has heard from r recently.
func (c *Core) followerProgress(r ReplicaID) (progress tracker.Progress, ok bool) {
	c.visitFollowers(func(id ReplicaID, pr tracker.Progress) {
		if id == r {
			progress = pr
			ok = true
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
		Type: pb.MsgHeartbeatResp.Enum(),
		From: new(uint64(to)),
		To:   new(uint64(c.self)),
		Term: new(uint64(c.hard.Term)),
	}
	// Each response releases at most one message. Stop when one does not advance the follower.
	for next := uint64(0); ok && pr.Next > next && Index(pr.Next) <= c.last && !pr.IsPaused(); {
		next = pr.Next
		c.guard("catch-up", func() error { return c.node.Step(resume) })
		pr, ok = c.followerProgress(to)
	}
	return s.taken
}

// sendProbe sends an empty append, which the follower acknowledges if it has the given committed
// entry and rejects otherwise. The caller has checked that this replica leads and that the
// follower has responded recently.
func (c *Core) sendProbe(to ReplicaID, index Index, term Term) {
	c.out = append(c.out, &pb.Message{
		Type:    pb.MsgApp.Enum(),
		From:    new(uint64(c.self)),
		To:      new(uint64(to)),
		Term:    new(uint64(c.hard.Term)),
		Index:   new(uint64(index)),
		LogTerm: new(uint64(term)),
		Commit:  new(uint64(c.hard.Commit)),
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
