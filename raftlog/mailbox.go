package raftlog

import (
	"sync"
	"time"

	pb "go.etcd.io/raft/v3/raftpb"
)

// inbox holds the input for one turn of the loop. Each list is in arrival order, and there is
// no order between lists.
type inbox struct {
	messages  []inboundMessage
	notices   []inboundNotice
	proposals []*proposal
	reads     []*read
	applied   []applyDone
	round     *round   // finished by the writer; at most one is outstanding
	calls     []func() // rare requests, run by the loop
	due       []dueCall
}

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

// inboundNotice is a received notice about a local replica. If group is nil, it is instead a
// removal notice to send if Config.Removed confirms it.
type inboundNotice struct {
	group *Group
	notice
	node NodeID
}

func (b *inbox) empty() bool {
	return len(b.messages) == 0 && len(b.notices) == 0 && len(b.proposals) == 0 && len(b.reads) == 0 &&
		len(b.applied) == 0 && b.round == nil && len(b.calls) == 0 && len(b.due) == 0
}

// reset empties the inbox and keeps its capacity.
func (b *inbox) reset() {
	clear(b.messages)
	clear(b.notices)
	clear(b.proposals)
	clear(b.reads)
	clear(b.applied)
	clear(b.calls)
	b.messages, b.notices = b.messages[:0], b.notices[:0]
	b.proposals, b.reads = b.proposals[:0], b.reads[:0]
	b.applied, b.round, b.calls = b.applied[:0], nil, b.calls[:0]
}

// mailbox passes inboxes to the loop. Other goroutines fill one inbox while the loop processes
// the other, and one signal covers everything that arrived meanwhile.
type mailbox struct {
	signal chan struct{} // capacity 1
	mu     struct {
		sync.Mutex
		closed bool
		filled *inbox
	}
}

func newMailbox() *mailbox {
	m := &mailbox{signal: make(chan struct{}, 1)}
	m.mu.filled = new(inbox)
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
	first := m.mu.filled.empty()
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
	spare.due, full.due = full.due, nil
	m.mu.filled = spare
	if len(spare.due) > 0 { // the inbox is not empty, so the next post will not signal
		m.wake()
	}
	return full
}

// takeDue swaps the queued OnTurn callbacks with spare, which must be empty.
func (m *mailbox) takeDue(spare []dueCall) []dueCall {
	m.mu.Lock()
	defer m.mu.Unlock()
	due := m.mu.filled.due
	m.mu.filled.due = spare
	return due
}

// close rejects later posts and returns the unprocessed inbox.
func (m *mailbox) close() *inbox {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.mu.closed = true
	rest := m.mu.filled
	m.mu.filled = new(inbox)
	return rest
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
	return g.host.mailbox.post(func(in *inbox) { in.due = append(in.due, dueCall{g, f}) })
}

// maxDue limits the time that one turn spends in OnTurn callbacks, which delay ticks and
// heartbeats. The remaining callbacks run in the next turn.
const maxDue = 2 * time.Millisecond

// callDue runs the queued OnTurn callbacks.
func (l *loop) callDue() {
	if len(l.due) == 0 {
		l.due = l.h.mailbox.takeDue(l.due)
		if len(l.due) == 0 {
			return
		}
	}
	began := l.h.cfg.Clock.Now()
	for i := range l.due {
		d := l.due[i]
		l.due[i] = dueCall{}
		l.callOne(d)
		if i+1 < len(l.due) && l.h.cfg.Clock.Now().Sub(began) > maxDue {
			n := copy(l.due, l.due[i+1:])
			clear(l.due[n:])
			l.due = l.due[:n]
			l.h.mailbox.wake()
			return
		}
	}
	l.due = l.due[:0]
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
