package raftlog

import (
	"sync/atomic"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
)

// An entry needs an append and a response for each follower. Raft adds an empty append that
// announces the commit, a response to that, and heartbeats. This file withholds those where
// another message does their job. To raft they are late or lost.
//
//	message            withheld if                               sent at the latest
//	response to a      the same response was sent before         when the leader repeats
//	commit                                                       its append
//	commit             the follower has no reader, and entries   after a heartbeat interval, or
//	                   keep coming                               when a reader arrives
//	heartbeat          the follower has acknowledged a recent    when that append is as old as
//	                   append                                    the time between heartbeats
//
// The last two apply only to groups that coast: healthy ones on a host with many awake groups.
// For followers with readers, see commitDelay.

// hintNoReader, as the reject hint of a MsgAppResp that rejects nothing, reports to the leader that
// no reader waits for commits on the follower. Raft ignores the field in such a message.
var hintNoReader = new(uint64(1))

// readerElections is for how many election timeouts after its last wait a reader still counts.
const readerElections = 2

// piggyback is a group's state for withholding messages. Only the loop may access it.
type piggyback struct {
	followers []withheld // on a leader; emptied when the status changes

	// On a follower.
	acked  appendAck // the last one sent
	repeat appendAck // the expected response to a commit; dropped if it equals acked
}

// appendAck is the content of a MsgAppResp that rejects nothing.
type appendAck struct {
	to    ReplicaID
	term  Term
	index Index
}

// withheld holds the messages that a leader has not yet sent to one follower.
type withheld struct {
	replica ReplicaID
	node    NodeID

	noReader  bool        // as of its last response
	announced Index       // highest commit index in an append, sent or withheld
	commit    *pb.Message // or nil
	commitDue int         // tick

	heartbeat *pb.Message // or nil
	// One append at a time is timed. Its acknowledgement proves that the follower's election
	// timer restarted no earlier than the append was sent.
	sent         Index // highest entry that may have been sent
	timed        Index // last entry of the timed append, or 0
	timedAt      int   // tick at which it was sent
	heartbeatDue int   // tick
}

func (p *piggyback) find(r ReplicaID) *withheld {
	for i := range p.followers {
		if p.followers[i].replica == r {
			return &p.followers[i]
		}
	}
	return nil
}

// withholds reports whether any message waits to be sent.
func (p *piggyback) withholds() bool {
	for i := range p.followers {
		if w := &p.followers[i]; w.commit != nil || w.heartbeat != nil {
			return true
		}
	}
	return false
}

// send sends a message of g to node, unless it can be withheld.
func (l *loop) send(g *Group, node NodeID, m *pb.Message) {
	if hasHints(m) {
		l.addHints(g, m)
	}

	withhold := false
	if g.id != MetadataGroup {
		switch m.GetType() {
		case pb.MsgApp:
			withhold = l.withholdAppend(g, node, m)
		case pb.MsgAppResp:
			withhold = l.withholdAck(g, m)
		case pb.MsgHeartbeat:
			withhold = l.withholdHeartbeat(g, m)
		case pb.MsgReadIndexResp:
			// The read may wait for the commit index in a withheld heartbeat.
			if w := g.loop.piggyback.find(ReplicaID(m.GetTo())); w != nil {
				l.release(g, w, &w.heartbeat)
			}
		}
	}

	if !withhold {
		g.shard.commits.send(g, node, m)
	}
}

// withholdAppend reports whether m only announces a commit that the follower can learn later, and
// keeps m if so.
func (l *loop) withholdAppend(g *Group, node NodeID, m *pb.Message) bool {
	p := &g.loop.piggyback
	core := g.loop.core
	to := ReplicaID(m.GetTo())
	w := p.find(to)
	if w == nil {
		if core.isLeader() && l.mayCoast(g) {
			p.followers = append(p.followers, withheld{replica: to, node: node, sent: core.last})
		}
		return false
	}

	prev := Index(m.GetIndex())
	commit := Index(m.GetCommit())
	entries := Index(len(m.GetEntries()))
	if last := prev + entries; last > w.sent {
		w.sent = last
		if w.timed == 0 && entries > 0 {
			w.timed = last
			w.timedAt = l.ticks
		}
	}

	// An empty append with no new commit index is a probe, which must not wait.
	announces := entries == 0 && w.announced < commit && commit <= prev
	w.node = node
	w.announced = max(w.announced, commit)

	pace := &g.loop.commits.pace
	interval := l.h.cfg.HeartbeatTicks
	entriesKeepComing := pace.pause <= time.Duration(interval)*l.h.cfg.Tick
	if !announces || !w.noReader || !entriesKeepComing || !l.mayCoast(g) {
		w.commit = nil // m supersedes it
		return false
	}

	if w.commit == nil {
		w.commitDue = l.ticks + interval
	}
	w.commit = m
	pace.commit(time.Now())
	return true
}

func (l *loop) withholdHeartbeat(g *Group, m *pb.Message) bool {
	w := g.loop.piggyback.find(ReplicaID(m.GetTo()))
	if w == nil {
		return false
	}

	w.heartbeat = nil
	// A context confirms a read, and extra heartbeats serve peers with shorter timeouts.
	if l.ticks < w.heartbeatDue && len(m.GetContext()) == 0 && l.links.beatInterval.Load() == 0 && l.mayCoast(g) {
		w.heartbeat = m
	}
	return w.heartbeat != nil
}

// withholdAck reports whether m repeats the last acknowledgement in response to a commit.
// Otherwise it marks m if the follower has no reader.
func (l *loop) withholdAck(g *Group, m *pb.Message) bool {
	if m.GetReject() || m.GetIndex() == 0 {
		return false
	}

	p := &g.loop.piggyback
	ack := appendAck{ReplicaID(m.GetTo()), Term(m.GetTerm()), Index(m.GetIndex())}
	if ack == p.acked && ack == p.repeat {
		p.repeat = appendAck{} // if the first was lost, the leader's next probe gets a response
		return true
	}

	p.acked = ack
	if l.hasNoReader(g) {
		m.RejectHint = hintNoReader
	}
	return false
}

// hasNoReader reports whether the leader may be told to withhold commits. If so, the next call
// of ExpectCommit revokes that.
func (l *loop) hasNoReader(g *Group) bool {
	r := &g.readers
	core := g.loop.core
	mayHaveReader := !r.reported || r.waiting.Load() || l.ticks-int(r.waited.Load()) <= readerElections*core.opts.ElectionTicks
	if mayHaveReader || !core.status.Readable || len(g.loop.confirmed) > 0 || !l.mayCoast(g) {
		return false
	}

	r.denied.Store(true)
	return !r.waiting.Load() // either this sees a new reader, or ExpectCommit sees denied
}

// noteReceived updates what may be withheld. It is called before m is stepped.
func (l *loop) noteReceived(g *Group, m *pb.Message) {
	p := &g.loop.piggyback
	core := g.loop.core
	from := ReplicaID(m.GetFrom())
	term := Term(m.GetTerm())
	index := Index(m.GetIndex())

	switch m.GetType() {
	case pb.MsgApp:
		commit := Index(m.GetCommit())
		announcesCommit := len(m.GetEntries()) == 0 && core.hard.Commit < commit && commit <= index
		if announcesCommit {
			p.repeat = appendAck{from, term, index}
		}
	case pb.MsgAppResp:
		w := p.find(from)
		if w == nil || term != core.hard.Term {
			return
		}

		if !m.GetReject() && w.timed != 0 && index >= w.timed {
			w.timed = 0
			w.heartbeatDue = w.timedAt + core.opts.coastTicks()
		}

		w.noReader = !m.GetReject() && m.GetRejectHint() == *hintNoReader
		if !w.noReader {
			l.release(g, w, &w.commit)
		}
	case pb.MsgReadIndex:
		if w := p.find(from); w != nil {
			w.noReader = false
			l.release(g, w, &w.commit)
		}
	}
}

// releaseDue sends the withheld messages of g that are due in this tick, or all of them.
func (l *loop) releaseDue(g *Group, all bool) {
	for i := range g.loop.piggyback.followers {
		w := &g.loop.piggyback.followers[i]
		if all || l.ticks >= w.commitDue {
			l.release(g, w, &w.commit)
		}
		if all || l.ticks >= w.heartbeatDue {
			l.release(g, w, &w.heartbeat)
		}
	}
}

// releaseAll sends all withheld messages of g and forgets its followers.
func (l *loop) releaseAll(g *Group) {
	l.releaseDue(g, true)
	g.loop.piggyback.followers = g.loop.piggyback.followers[:0]
}

// release sends and clears *m, if there is one. A replica that has stopped leading drops it.
func (l *loop) release(g *Group, w *withheld, m **pb.Message) {
	if core := g.loop.core; *m != nil && core.isLeader() && core.failed == nil && !core.resignation.muted {
		g.shard.out.add(w.node, g.id, *m)
	}
	*m = nil
}

// readers tracks whether any reader waits for a replica to apply entries.
type readers struct {
	reported bool         // GroupOptions.LazyCommits
	waiting  atomic.Bool  // ExpectCommit was called since entries were last applied
	waited   atomic.Int64 // tick at which waiting was last cleared
	denied   atomic.Bool  // the leader may have been told that there is no reader
}

// served is called before StateMachine.Applied, which wakes the readers.
func (r *readers) served(tick int64) {
	if r.waiting.Load() {
		r.waited.Store(tick)
		r.waiting.Store(false)
	}
}

// ExpectCommit reports that a reader waits for the next call of StateMachine.Applied, so that a
// follower opened with GroupOptions.LazyCommits learns of commits without delay. Call it for each
// wait, after arranging to be woken. It does not block.
func (g *Group) ExpectCommit() {
	r := &g.readers
	r.waiting.Store(true)
	if r.denied.Swap(false) {
		g.host.mailbox.post(func(in *inbox) {
			in.calls = append(in.calls, func() { g.host.loop.requestCommit(g) })
		})
	}
}

// requestCommit repeats the last acknowledgement without hintNoReader.
func (l *loop) requestCommit(g *Group) {
	ack := g.loop.piggyback.acked
	core := g.loop.core
	node := g.node(ack.to)
	running := g.loop.open(l) && core.failed == nil && !core.retired
	if node != 0 && running && ack.term == core.hard.Term && g.loop.sleep.period == nil {
		g.shard.out.add(node, g.id, &pb.Message{
			Type:  pb.MsgAppResp.Enum(),
			From:  new(uint64(g.replica)),
			To:    new(uint64(ack.to)),
			Term:  new(uint64(ack.term)),
			Index: new(uint64(ack.index)),
		})
	}
}
