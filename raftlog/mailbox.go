package raftlog

import (
	"sync"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
)

// inbox holds the input for one turn of the loop. Each list is in arrival order, and there is
// no order between lists.
type inbox struct {
	shards  []shardInput // by shard.index
	notices []inboundNotice
	round   *round   // finished by the writer; at most one is outstanding
	calls   []func() // rare requests, run by the loop while the shards are idle
}

// shardInput is the part of an inbox that concerns the groups of one shard.
type shardInput struct {
	messages  []inboundMessage
	proposals []*proposal
	reads     []*read
	applied   []applyDone
	due       []dueCall
}

func newInbox(shards int) *inbox { return &inbox{shards: make([]shardInput, shards)} }

// of returns the input of the shard of g.
func (b *inbox) of(g *Group) *shardInput { return &b.shards[g.shard.index] }

// dueCall is a callback passed to Group.OnTurn.
type dueCall struct {
	group *Group
	f     func()
}

// inboundMessage is one raft message for one group of this node.
type inboundMessage struct {
	group *Group
	m     *pb.Message
	size  int64 // bytes of its entries, as counted in Group.unwritten
	node  NodeID
}

// inboundNotice is a received notice about a local replica. If group is nil, it is instead the
// sender's notice that it is closing, or a removal notice to send if Config.Removed confirms it.
type inboundNotice struct {
	group *Group
	notice
	node NodeID
}

// reset empties the inbox and keeps its capacity. Dispatching it has cleared the items.
func (b *inbox) reset() {
	for i := range b.shards {
		s := &b.shards[i]
		s.messages = s.messages[:0]
		s.proposals = s.proposals[:0]
		s.reads = s.reads[:0]
		s.applied = s.applied[:0]
	}
	b.notices = b.notices[:0]
	b.round = nil
	b.calls = b.calls[:0]
}

// mailbox passes inboxes to the loop. Other goroutines fill one inbox while the loop processes
// the other, and one signal covers everything that arrived meanwhile.
type mailbox struct {
	signal chan struct{} // capacity 1
	mu     struct {
		sync.Mutex
		closed bool
		posted bool // since the last take
		filled *inbox
	}
}

func newMailbox(shards int) *mailbox {
	m := &mailbox{signal: make(chan struct{}, 1)}
	m.mu.filled = newInbox(shards)
	return m
}

// post calls add with the current inbox, under the lock. If the mailbox is closed, it returns
// false without calling add.
func (m *mailbox) post(add func(*inbox)) bool {
	m.mu.Lock()
	if m.mu.closed {
		m.mu.Unlock()
		return false
	}

	first := !m.mu.posted
	m.mu.posted = true
	add(m.mu.filled)
	m.mu.Unlock()

	if first {
		m.wake()
	}
	return true
}

// wake makes the loop run a turn.
func (m *mailbox) wake() {
	select {
	case m.signal <- struct{}{}:
	default:
	}
}

// take swaps the current inbox with spare, which must be empty. OnTurn callbacks that were added
// since the loop last took them stay for the next turn.
func (m *mailbox) take(spare *inbox) *inbox {
	m.mu.Lock()
	defer m.mu.Unlock()

	full := m.mu.filled
	m.mu.filled = spare
	m.mu.posted = false

	for i := range full.shards {
		spare.shards[i].due = full.shards[i].due
		full.shards[i].due = nil
		if len(spare.shards[i].due) > 0 {
			m.wake()
		}
	}
	return full
}

// takeDue hands the queued OnTurn callbacks to the shards that have run all earlier ones.
func (m *mailbox) takeDue(shards []*shard) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for i, s := range shards {
		in := &m.mu.filled.shards[i]
		if len(s.due) == 0 {
			empty := s.due // its array is reused
			s.due = in.due
			in.due = empty
		}
	}
}

// close rejects later posts and returns the unprocessed inbox.
func (m *mailbox) close() *inbox {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.closed = true
	return m.mu.filled
}

// OnTurn makes the host's loop call f once, just before it next collects proposals. Whatever f
// proposes is processed in that same turn. A caller with a steady stream of data can thus keep
// filling a batch until the loop is ready for it. That gives fewer and larger entries than a
// timer or proposing at once, and each entry costs a journal frame and an apply on every
// replica.
//
// If the host has stopped, OnTurn returns false and never calls f. Otherwise f is called even
// if the host or the group later closes or fails. All groups wait for f, so it must not block
// and should take only microseconds. A panic in f fails the group.
func (g *Group) OnTurn(f func()) bool {
	return g.host.mailbox.post(func(in *inbox) { in.of(g).due = append(in.of(g).due, dueCall{g, f}) })
}

// maxDue limits the time that one turn spends in OnTurn callbacks, which delay ticks and
// heartbeats. The remaining callbacks run in the next turn.
const maxDue = 2 * time.Millisecond

func (l *loop) hasDue(s *shard) bool { return len(s.due) > 0 }

// callDue runs the queued OnTurn callbacks of a shard.
func (l *loop) callDue(s *shard) {
	began := time.Now()
	for i := range s.due {
		d := s.due[i]
		s.due[i] = dueCall{}
		l.callOne(d)

		if i+1 < len(s.due) && time.Since(began) > maxDue {
			n := copy(s.due, s.due[i+1:])
			clear(s.due[n:])
			s.due = s.due[:n]
			l.h.mailbox.wake()
			return
		}
	}
	s.due = s.due[:0]
}

func (l *loop) callOne(d dueCall) {
	var err error
	func() {
		defer recoverInto(&err, "OnTurn")
		d.f()
	}()
	if err != nil {
		l.failGroup(d.group, err)
	}
}
