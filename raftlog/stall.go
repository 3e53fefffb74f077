package raftlog

import (
	"slices"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
)

// A network can lose appends and still carry heartbeats, as with a wrong MTU or a limit on the
// size of messages. Raft then keeps its leader forever. This file finds the followers that get no
// entries, and replaces a leader that cannot commit without them. suspect.go keeps leadership
// from returning to its node.

const (
	// A follower is stalled after stallAfter without progress, but no sooner than after
	// stallElections election timeouts.
	stallAfter     = 10 * time.Second
	stallElections = 5
	// The following are multiples of that period.
	reportAfterPeriods = 3  // until a stalled follower is reported, if the group commits without it
	forgetAfterPeriods = 60 // without a stall, until a replica forgets its resignations

	// slowLinkBytes is what a slow link carries in one period.
	slowLinkBytes = 10 << 20
	// maxResignations bounds the exponent in commitTimeout.
	maxResignations = 6
	// maxListedStalls bounds the stalled followers in Host.ReplicationStalls.
	maxListedStalls = 32
)

// A ReplicationStall says that entries from a node arrive too slowly or not at all, although its heartbeats do.
type ReplicationStall struct {
	From NodeID
	// To is the node of a follower in Group that gets no entries. Both are 0 if the stall concerns
	// all of From, which has failed to commit as a leader and now avoids leadership.
	To    NodeID
	Group GroupID
}

// ReplicationStalls returns the stalls that the host knows of, as of its last tick: up to 32
// followers of the groups that it leads, and the nodes that avoid leadership. See Stalled
// replication in the package documentation. It does not block.
func (h *Host) ReplicationStalls() []ReplicationStall {
	if all := h.replicationStalls.Load(); all != nil {
		return slices.Clone(*all)
	}
	return nil
}

// publishStalls publishes the stalls that were found in this tick.
func (l *loop) publishStalls() {
	if len(l.stalls) == 0 {
		l.h.replicationStalls.Store(nil)
		return
	}
	l.h.replicationStalls.Store(new(l.stalls))
	l.stalls = nil
}

// stallPeriod returns the ticks without progress after which a follower is stalled.
func (c *Config) stallPeriod() int {
	return max(int(stallAfter/c.Tick), stallElections*c.ElectionTicks)
}

// Flags in the reject hint of a heartbeat or its response, where raft ignores that field.
const (
	hintBusy      = 1 << iota // the follower waits for its disk or its state machine
	hintSuspect               // the sender's node avoids leadership
	hintLate                  // the leader's commits are late; see crawl.go
	hintFastLinks             // in response to hintLate: the follower reaches a quorum quickly without the leader
)

func hasHints(m *pb.Message) bool {
	return m.GetType() == pb.MsgHeartbeat || m.GetType() == pb.MsgHeartbeatResp
}

// addHints sets the hints of an outgoing heartbeat or response.
func (l *loop) addHints(g *Group, m *pb.Message) {
	core := g.loop.core
	busy := core.syncing() || core.backlog > 0 || l.disk != DiskGood

	var hints uint64
	if busy && m.GetType() == pb.MsgHeartbeatResp {
		hints |= hintBusy
	}
	if core.suspect {
		hints |= hintSuspect
	}
	if m.GetType() == pb.MsgHeartbeat && l.ticks < g.loop.crawlWatch.asksUntil {
		hints |= hintLate
	}
	if g.loop.crawlWatch.fastLinks {
		hints |= hintFastLinks
	}
	if hints != 0 {
		m.RejectHint = new(hints)
	}
}

// syncing reports whether the replica waits for a sync of its journal.
func (c *Core) syncing() bool {
	return slices.ContainsFunc(c.pending, func(p pendingAppend) bool { return p.sync })
}

// receptive reports whether follower r would acknowledge the entries that reached it.
func (c *Core) receptive(r ReplicaID) bool {
	return c.heardRecently(r) && c.contacts.find(r).hints&hintBusy == 0 && !c.awaitsSnapshot(r)
}

// watchFollowers is called for each tick of a leader. It counts how long each follower has waited
// for entries, and lists those that have waited too long.
func (l *loop) watchFollowers(g *Group) {
	core := g.loop.core
	if core.disk == DiskDamaged || core.disk == DiskStalled {
		return // the leader may be unable to read the entries
	}

	for i := range core.contacts.peers {
		p := &core.contacts.peers[i]
		if p.match >= core.last || !core.receptive(p.replica) {
			continue
		}

		f := g.loop.follower(p.replica)
		if paced := f != nil && f.queued && !f.urgent; !paced {
			p.waited++
		}
		if p.waited >= reportAfterPeriods*l.h.cfg.stallPeriod() && len(l.stalls) < maxListedStalls {
			l.stalls = append(l.stalls, ReplicationStall{From: l.h.cfg.Node, To: g.node(p.replica), Group: g.id})
		}
	}
}

// commitTimeout returns the ticks for which a leader may fail to commit bytes of entries. A link
// can be slower than its timed probe shows, so the time allowed for the size quadruples with
// each recent resignation. At first it is at most one period.
func commitTimeout(period, bytes, resignations int) int {
	forSize := int64(period) * int64(min(bytes, slowLinkBytes)) / slowLinkBytes
	return period + max(1, int(forSize))<<(2*resignations)
}

// resignIfStalled is called for each tick in which the leader of g waits for a commit.
func (l *loop) resignIfStalled(g *Group) {
	w := &g.loop.commitWatch
	core := g.loop.core
	period := l.h.cfg.stallPeriod()
	uncommitted := func() int { return entriesSize(core.tail.above(min(core.hard.Commit, core.tail.last()))) }
	if w.ticks == period/4 && uncommitted() >= sampleBytes {
		l.sampleLinks(g, core.receptive)
	}

	if w.ticks == period {
		// The other voters may each have led for as long as this one did.
		if l.ticks-w.resignedAt > forgetAfterPeriods*period+len(core.conf.Voters)*w.timeout {
			w.resignations = 0
		}
		bytes := uncommitted()
		w.timeout = max(commitTimeout(period, bytes, w.resignations), l.transferTicks(g, bytes))
	}
	if w.ticks < max(period, w.timeout) || core.resignation.resigned || !core.lostAppendsBlockCommit(period) {
		return
	}

	l.suspectSelf(g, w.resignations)
	if !core.replaceable() || core.Resign() != nil {
		return
	}

	w.resignations = min(w.resignations+1, maxResignations)
	w.resignedAt = l.ticks
	g.logger().Warn("resigning, because entries do not reach a majority", zap.Duration("for", time.Duration(w.ticks)*l.h.cfg.Tick))
}

// lostAppendsBlockCommit reports whether the leader lacks a quorum only because of followers that
// have waited for period ticks. Another leader is no cure for followers that are down, cannot
// store entries, or are catching up.
func (c *Core) lostAppendsBlockCommit(period int) bool {
	advances := func(r ReplicaID) bool { return c.receptive(r) && c.contacts.find(r).waited < period }
	return c.quorum(c.receptive) && !c.quorum(advances)
}

// replaceable reports whether the other voters can elect a leader that may do better. They must be
// a quorum by themselves, since this replica has the longest log and grants them no vote.
func (c *Core) replaceable() bool {
	mayLead := func(r ReplicaID) bool { return c.receptive(r) && c.contacts.find(r).hints&hintSuspect == 0 }
	return isQuorum(c.conf, c.heardRecently) && slices.ContainsFunc(c.conf.Voters, mayLead)
}
