package raftlog

import (
	"fmt"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/stelelog/stele/storage"
)

// HasEffects reports whether Effects would return any work.
func (c *Core) HasEffects() bool {
	if len(c.out) > 0 || c.proposals.waiting() || c.reads.waiting(c) || len(c.changes.events) > 0 || len(c.behind.pending) > 0 {
		return true
	}
	if c.failed != nil && c.status.Role != RoleResigned {
		return true // the failure has not been reported yet
	}
	if c.failed != nil || !c.dirty {
		return !c.statusReported
	}

	ready := false
	c.guard("ready", func() error {
		ready = c.node.HasReady()
		return nil
	})
	if !ready && c.failed == nil {
		c.dirty = false
		now := c.basicStatus()
		return !c.statusReported || c.status.changed(&now)
	}
	return true
}

// Effects stores in e the work that has accumulated since the last call.
func (c *Core) Effects(e *Effects) {
	e.reset()

	c.proposals.flush(c)
	c.reads.start(c)
	c.guard("ready", func() error {
		c.dirty = false
		if c.node.HasReady() {
			return c.collect(e, c.node.Ready())
		}
		return nil
	})

	c.proposals.settle(c)
	c.changes.settle(c)
	c.reads.settle(c)
	c.reads.resume(c)
	c.findBehind()

	if c.failed != nil {
		// A failed Core writes, sends and applies nothing, not even part of a Ready.
		*e = Effects{
			Send:      e.Send[:0],
			Proposals: e.Proposals,
			Reads:     e.Reads,
			Changes:   e.Changes,
			Behind:    e.Behind,
			scratch:   e.scratch,
		}
	}
	c.drainQueues(e)

	if now := c.basicStatus(); !c.statusReported || c.status.changed(&now) {
		c.statusReported = true
		c.status = now
		e.Status = new(now) // copied so that now stays on the stack when nothing has changed
	}
}

// drainQueues moves the queued messages, events and read error to e.
func (c *Core) drainQueues(e *Effects) {
	if !c.retired {
		e.Send = append(e.Send, c.out...)
	}
	clear(c.out)
	c.out = c.out[:0]

	e.Proposals = append(e.Proposals, c.proposals.events...)
	c.proposals.events = c.proposals.events[:0]
	e.Reads = append(e.Reads, c.reads.events...)
	c.reads.events = c.reads.events[:0]
	e.Changes = append(e.Changes, c.changes.events...)
	c.changes.events = c.changes.events[:0]
	e.Behind = append(e.Behind, c.behind.pending...)
	c.behind.pending = c.behind.pending[:0]
	e.OlderErr = c.tail.takeOlderErr()
}

// collect converts one Ready into effects.
func (c *Core) collect(e *Effects, rd raft.Ready) error {
	before := c.hard
	if rd.SoftState != nil {
		c.soft = *rd.SoftState
	}
	if !raft.IsEmptyHardState(rd.HardState) {
		c.hard = fromRaftHard(rd.HardState)
	}
	if n := len(rd.Entries); n > 0 {
		c.last = Index(rd.Entries[n-1].GetIndex())
		c.replayEnd = min(c.replayEnd, Index(rd.Entries[0].GetIndex())-1)
	}
	if !raft.IsEmptySnap(rd.Snapshot) {
		return fmt.Errorf("raftlog: unexpected snapshot from raft")
	}

	c.noteTermStart(rd.Entries)
	c.leaderConfirmed = c.leaderConfirmed || c.leaderActive()
	c.proposals.place(c, rd.Entries)

	var write, apply *pb.Message
	send := rd.Messages[:0]
	for _, m := range rd.Messages {
		switch m.GetTo() {
		case raft.LocalAppendThread:
			write = m
		case raft.LocalApplyThread:
			apply = m
		default:
			if !c.resignation.muted && !c.outdatedVote(m) {
				send = append(send, m)
			}
		}
	}

	voted := c.hard.Term != before.Term || c.hard.Vote != before.Vote
	if voted {
		c.deferredTicks = 0 // raft has reset its timer
	}
	if len(rd.Entries) > 0 || c.hard != before {
		c.writeFrame(e, rd.Entries, voted)
	}
	c.countBacklog()

	// Every message waits until the term and vote are durable. Responses to appends and votes
	// also wait for the entries. This Ready's frame is pending by now, so they wait for it too.
	if err := c.release(send, func(p *pendingAppend) bool { return p.vote }); err != nil {
		return err
	}
	if write != nil {
		if err := c.release(write.GetResponses(), func(p *pendingAppend) bool { return p.sync }); err != nil {
			return err
		}
	}

	if apply != nil {
		c.collectCommitted(e, apply.GetEntries())
	}
	for _, rs := range rd.ReadStates {
		c.reads.confirmed(rs)
	}
	return nil
}

// noteTermStart records the index of the empty entry that opens a leader's term.
func (c *Core) noteTermStart(entries []*pb.Entry) {
	if !c.isLeader() {
		c.termStart = 0
		c.confSafeIndex = 0
		c.contacts.reset()
		c.behind.reset()
		return
	}
	if c.termStart != 0 {
		return
	}

	for _, en := range entries {
		if Term(en.GetTerm()) == c.hard.Term {
			c.termStart = Index(en.GetIndex())
			c.confSafeIndex = c.termStart // a replica with this entry knows that earlier changes are committed
			return
		}
	}
}

func (c *Core) writeFrame(e *Effects, entries []*pb.Entry, voted bool) {
	c.seq++
	sync := voted || len(entries) > 0
	e.Append = e.newAppend()
	*e.Append = Append{
		Seq: c.seq,
		Frame: storage.Frame{
			Kind:    storage.FrameAppend,
			Group:   c.state.Group,
			Replica: c.self,
			Hard:    c.hard,
			Entries: fromRaftEntries(entries),
		},
		Sync: sync,
	}

	c.pending = append(c.pending, pendingAppend{
		seq:     c.seq,
		hard:    c.hard,
		entries: entries,
		sync:    sync,
		vote:    voted,
	})
}

// release delivers messages once the last pending append for which waits is true is durable, or
// at once if there is none. It takes ownership of ms.
func (c *Core) release(ms []*pb.Message, waits func(*pendingAppend) bool) error {
	if len(ms) == 0 {
		return nil
	}
	if err := c.checkVotes(ms); err != nil {
		return err
	}

	for i := len(c.pending) - 1; i >= 0; i-- {
		if p := &c.pending[i]; waits(p) {
			if p.then == nil {
				p.then = ms
			} else {
				p.then = append(p.then, ms...)
			}
			return nil
		}
	}
	c.deliver(ms)
	return nil
}

// outdatedVote reports whether m requests votes for a term that began and ended within one
// Ready. The replica never writes its own vote for that term.
func (c *Core) outdatedVote(m *pb.Message) bool {
	return m.GetType() == pb.MsgVote && Term(m.GetTerm()) < c.hard.Term
}

// checkVotes verifies that the replica's own vote is durable or pending for each vote request,
// so that release can delay the request. Raft returns both in the same Ready.
func (c *Core) checkVotes(ms []*pb.Message) error {
	for _, m := range ms {
		if m.GetType() == pb.MsgVote && (Term(m.GetTerm()) != c.hard.Term || c.hard.Vote != c.self) {
			return fmt.Errorf("raftlog: asks for votes in term %d without having voted for itself: %+v", m.GetTerm(), c.hard)
		}
	}
	return nil
}

// deliver queues messages for sending, and steps those addressed to this replica.
func (c *Core) deliver(ms []*pb.Message) {
	for _, m := range ms {
		if ReplicaID(m.GetTo()) != c.self {
			c.out = append(c.out, m)
			continue
		}
		c.guard("local step", func() error {
			_ = c.node.Step(m) // fails only if this replica has left the configuration
			return nil
		})
	}
}

// stepOwn steps a message with entries that this replica addresses to itself. Raft does not
// retain such a message, so one serves for all.
func (c *Core) stepOwn(kind pb.MessageType, from uint64, entries []*pb.Entry) error {
	if c.own == nil {
		c.own = new(wireMessage)
		c.own.point(0)
	}

	w := c.own
	w.kind = kind
	w.to = uint64(c.self)
	w.from = from
	w.Entries = entries
	err := c.node.Step(&w.Message)
	w.Entries = nil
	return err
}

// Appended reports that all Appends up to seq are durable.
func (c *Core) Appended(seq Seq) {
	for c.failed == nil && len(c.pending) > 0 && c.pending[0].seq <= seq {
		p := c.pending[0]
		c.pending = dropFront(c.pending, 1)
		c.durable = p.hard
		c.tail.append(p.entries)
		c.countBacklog()
		c.deliver(p.then)
	}
}
