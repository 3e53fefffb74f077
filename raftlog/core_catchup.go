package raftlog

import (
	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"
	"go.etcd.io/raft/v3/tracker"
)

// behindEvery is how often one replica is reported as behind, in election
// timeouts: once a second with the defaults.
const behindEvery = 2

// behind is how a leader notices replicas that need what is not in its log any
// more. raft would send them a snapshot. Here snapshots travel beside raft, so
// raft is told that there is none yet; it asks again at each answer to a
// heartbeat, and that it asked is what is noticed.
type behind struct {
	told []toldBehind
	now  []ReplicaID // to be reported
}

type toldBehind struct {
	replica ReplicaID
	at      int // tick
}

func (b *behind) reset() { b.told, b.now = b.told[:0], b.now[:0] }

// note reports a replica, unless it was reported just now.
func (b *behind) note(r ReplicaID, now, every int) {
	for i := range b.told {
		if t := &b.told[i]; t.replica == r {
			if now-t.at >= every {
				t.at, b.now = now, append(b.now, r)
			}
			return
		}
	}
	b.told, b.now = append(b.told, toldBehind{r, now}), append(b.now, r)
}

// findBehind looks who is behind if raft asked for a snapshot.
func (c *Core) findBehind() {
	if !c.tail.asked {
		return
	}
	c.tail.asked = false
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

// NeedsSnapshot reports whether this replica needs a snapshot, of whose log
// start its leader says in that term that it is behind. A late or doubled word
// means nothing, and a leader that does not know what is here is told.
func (c *Core) NeedsSnapshot(leader ReplicaID, term Term, start Index) bool {
	if !c.follows(leader, term) {
		return false
	}
	if c.vouchable() >= start {
		c.vouchTo(leader)
		return false
	}
	return true
}

// follows reports whether this replica follows that leader in that term, which
// it has handed out to be written. raft is asked, as it may know the leader since
// a moment ago.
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

// vouchable is up to where this replica can say, unasked, that its log is the
// leader's: what is committed is in the log of every later leader, and it is
// durable that it is, as are the entries themselves.
func (c *Core) vouchable() Index { return min(c.durable.Commit, c.tail.last()) }

// vouch answers a heartbeat of a leader that knows less of this replica's log
// than there is: the replica is new to it, or its log began anew at a snapshot.
// Raft's own way is to find out with appends, and a leader whose log begins above
// what it would have to ask for sends none.
func (c *Core) vouch(m *pb.Message) {
	if m.GetType() == pb.MsgHeartbeat && Index(m.GetCommit()) < c.vouchable() &&
		c.follows(ReplicaID(m.GetFrom()), Term(m.GetTerm())) {
		c.vouchTo(ReplicaID(m.GetFrom()))
	}
}

// vouchTo leaves after the term that it speaks in is durable, as any answer.
func (c *Core) vouchTo(leader ReplicaID) {
	ack := &pb.Message{
		Type: pb.MsgAppResp.Enum(), From: new(uint64(c.self)), To: new(uint64(leader)),
		Term: new(uint64(c.hard.Term)), Index: new(uint64(c.vouchable())),
	}
	if err := c.release([]*pb.Message{ack}, func(p *pendingAppend) bool { return p.vote }); err != nil {
		c.Fail(err)
	}
}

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
