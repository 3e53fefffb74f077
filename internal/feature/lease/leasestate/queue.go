package leasestate

import (
	"cmp"
	"slices"
)

// callGrowth is how many waiters are called for each one that was skipped. It is part of the format.
const callGrowth = 16

// A queue holds the waiters for a name. When the name is freed, the first is called, and takes the
// lease by repeating its OpQueue. Granting the lease unasked would save that write, but a dead
// waiter would then hold it for its whole TTL.
//
// Waiters that do not respond to a call in time are skipped. A node often dies with many, so the next
// call goes to callGrowth waiters for each, and those behind the first respond only to keep their
// place. Skipping n waiters thus takes O(log n) calls and O(n) writes. One that was merely slow
// returns to its place with its ticket.
type queue struct {
	waiters []waiter // by ticket; not empty
	call    uint64   // revision of the last call; 0 exactly while the name is held
}

type waiter struct {
	owner  [16]byte
	ticket uint64 // revision of its first OpQueue
	called bool   // by the last call, and has not responded
}

// find returns the index that a ticket has, or would have.
func (q *queue) find(ticket uint64) (int, bool) {
	return slices.BinarySearchFunc(q.waiters, ticket, func(w waiter, ticket uint64) int { return cmp.Compare(w.ticket, ticket) })
}

func (q *queue) indexOf(owner [16]byte) int {
	return slices.IndexFunc(q.waiters, func(w waiter) bool { return w.owner == owner })
}

// admits reports whether no waiter precedes the proposer of c. q may be nil.
func (q *queue) admits(c Command) bool {
	return q == nil || q.waiters[0].owner == c.Owner || (c.Token != 0 && c.Token < q.waiters[0].ticket)
}

// waits reports whether the waiter with a ticket is in q, which may be nil, and has nothing to do.
func (q *queue) waits(ticket uint64) bool {
	if q == nil {
		return false
	}
	i, ok := q.find(ticket)
	return ok && (q.call == 0 || !q.waiters[i].called)
}

func (q *queue) callFirst(n int, revision uint64) {
	for i := range q.waiters {
		q.waiters[i].called = i < n
	}
	q.call = revision
}

// callOf returns the revision of the call to a name's waiters, or 0 if there is none.
func (t *table) callOf(name string) uint64 {
	if q := t.queues[name]; q != nil {
		return q.call
	}
	return 0
}

// join makes the proposer of c a waiter, or notes its response. It fails if the set has no room.
func (t *table) join(c Command, revision uint64) (ticket uint64, ok bool) {
	q := cmp.Or(t.queues[c.Name], new(queue))
	if i := q.indexOf(c.Owner); i >= 0 {
		q.waiters[i].called = false
		return q.waiters[i].ticket, true
	}
	if t.waiters >= maxWaiters {
		return 0, false
	}

	ticket = cmp.Or(c.Token, revision)
	i, _ := q.find(ticket)
	q.waiters = slices.Insert(q.waiters, i, waiter{owner: c.Owner, ticket: ticket})
	t.queues[c.Name] = q
	t.waiters++
	return ticket, true
}

// drop removes waiters, and returns their number. The caller must settle the queue.
func (t *table) drop(q *queue, gone func(waiter) bool) int {
	n := len(q.waiters)
	q.waiters = slices.DeleteFunc(q.waiters, gone)
	t.waiters -= n - len(q.waiters)
	return n - len(q.waiters)
}

// leave ends the wait of the proposer of c.
func (t *table) leave(c Command) {
	if q := t.queues[c.Name]; q != nil {
		t.drop(q, func(w waiter) bool { return w.owner == c.Owner })
	}
}

func (t *table) skip(c Command, revision uint64) {
	if q := t.queues[c.Name]; q != nil && q.call != 0 && q.call == c.Renewal {
		q.callFirst(callGrowth*t.drop(q, func(w waiter) bool { return w.called }), revision)
	}
}

// settle restores the invariants of a name's queue after a command. While the name is free, its first
// waiter is called.
func (t *table) settle(name string, revision uint64) {
	_, held := t.leases[name]
	switch q := t.queues[name]; {
	case q == nil:
	case len(q.waiters) == 0:
		delete(t.queues, name)
	case held:
		q.call = 0
	case q.call == 0 || !q.waiters[0].called:
		q.callFirst(1, revision)
	}
}
