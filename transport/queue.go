package transport

import (
	"context"
	"sync"
)

// item is a frame waiting to be written.
type item struct {
	kind   frameKind
	prefix []byte // small fields before the body
	body   []byte // immutable
	call   *call  // set for requests, and for responses that can be withdrawn
}

// itemOverhead is added to each item's cost, so that a queue's byte limit also bounds the number
// of empty frames.
const itemOverhead = 64

func (it *item) cost() int { return itemOverhead + len(it.prefix) + len(it.body) }

// sendQueue holds the frames waiting for a connection's writer. It survives reconnects. An item
// counts against the budget until it is written, so the budget bounds all the memory that a
// slow peer can hold.
type sendQueue struct {
	budget int

	mu       sync.Mutex
	filled   sync.Cond // signaled for the writer
	hasSpace sync.Cond // signaled for reserve
	items    []item
	head     int
	cost     int
	pingDue  bool   // a ping is due
	payload  []byte // of that ping, or nil
	// running reports whether a link's goroutine is serving this queue.
	running bool
	closed  bool
}

func (q *sendQueue) init(budget int) {
	q.budget = budget
	q.filled.L = &q.mu
	q.hasSpace.L = &q.mu
}

func (q *sendQueue) fitsLocked(it *item) bool {
	return q.cost == 0 || q.cost+it.cost() <= q.budget
}

func (q *sendQueue) addLocked(it item) {
	q.cost += it.cost()
	q.appendLocked(it)
}

// appendLocked adds an item whose cost is already counted.
func (q *sendQueue) appendLocked(it item) {
	if len(q.items) == cap(q.items) && q.head > len(q.items)/2 {
		// Under steady load the queue never empties, so reuse the consumed prefix.
		n := copy(q.items, q.items[q.head:])
		clear(q.items[n:])
		q.items = q.items[:n]
		q.head = 0
	}

	q.items = append(q.items, it)
	if len(q.items)-q.head == 1 {
		q.filled.Signal()
	}
}

// offer adds an item if it fits. If start is true, the caller must start the goroutine that
// serves the queue.
func (q *sendQueue) offer(it item) (ok, start bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed || !q.fitsLocked(&it) {
		return false, false
	}

	q.addLocked(it)
	start = !q.running
	q.running = true
	return true, start
}

// put waits for space and adds an item. It returns false if ctx is done or the queue is closed.
func (q *sendQueue) put(ctx context.Context, it item) bool {
	if !q.reserve(ctx, &it) {
		return false
	}
	q.fill(it)
	return true
}

// reserve waits for space and reserves it for a later call to fill. It returns false if ctx is
// done or the queue is closed.
func (q *sendQueue) reserve(ctx context.Context, it *item) bool {
	q.mu.Lock()
	defer q.mu.Unlock()

	if !q.closed && !q.fitsLocked(it) {
		defer context.AfterFunc(ctx, q.wake)()
	}
	for !q.closed && ctx.Err() == nil && !q.fitsLocked(it) {
		q.hasSpace.Wait()
	}
	if q.closed || ctx.Err() != nil {
		return false
	}

	q.cost += it.cost()
	return true
}

// wake makes reserve recheck its context.
func (q *sendQueue) wake() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.hasSpace.Broadcast()
}

// fill adds an item for which space was reserved.
func (q *sendQueue) fill(it item) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.closed {
		q.appendLocked(it)
	}
}

// force adds a small control item regardless of the budget.
func (q *sendQueue) force(it item) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.closed {
		q.addLocked(it)
	}
}

// excess is the number of bytes by which call rejections may exceed a queue's limit. It allows
// about ten thousand of them.
const excess = 1 << 20

// exceed adds a small item unless the queue is more than excess bytes over its budget, and
// reports false in that case.
func (q *sendQueue) exceed(it item) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.cost > q.budget+excess {
		return false
	}
	if !q.closed {
		q.addLocked(it)
	}
	return true
}

// ping makes the writer send a ping ahead of the queued items. payload is nil for an ordinary keep-alive.
// At most one ping waits, and it carries the latest payload.
func (q *sendQueue) ping(payload []byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if payload != nil {
		q.payload = payload
	}
	q.pingDue = true
	q.filled.Signal()
}

// take waits for items and appends at least one, and up to about limit bytes, to dst. It
// returns false if the queue is closed or stopped returns true; see kick.
func (q *sendQueue) take(dst []item, limit int, stopped func() bool) ([]item, bool) {
	q.mu.Lock()
	defer q.mu.Unlock()

	for q.head == len(q.items) && !q.pingDue && !q.closed && !stopped() {
		q.filled.Wait()
	}
	if q.closed || stopped() {
		return dst, false
	}

	if q.pingDue {
		dst = append(dst, item{kind: framePing, body: q.payload})
		q.pingDue = false
		q.payload = nil
	}
	for took := 0; q.head < len(q.items) && took < limit; q.head++ {
		it := q.items[q.head]
		q.items[q.head] = item{}
		took += it.cost()
		dst = append(dst, it)
	}

	if q.head == len(q.items) {
		q.items = q.items[:0]
		q.head = 0
	}
	return dst, true
}

// kick makes take recheck its stopped function.
func (q *sendQueue) kick() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.filled.Broadcast()
}

// costOf returns the cost of items that take has returned.
func costOf(items []item) (cost int) {
	for i := range items {
		if items[i].kind != framePing {
			cost += items[i].cost()
		}
	}
	return cost
}

// release frees the budget of items that were written or lost.
func (q *sendQueue) release(items []item) {
	cost := costOf(items)
	q.mu.Lock()
	defer q.mu.Unlock()
	q.cost -= cost
	q.hasSpace.Broadcast()
}

// drain removes and returns all queued items.
func (q *sendQueue) drain() []item {
	q.mu.Lock()
	defer q.mu.Unlock()
	items := append([]item(nil), q.items[q.head:]...)
	clear(q.items)
	q.items = q.items[:0]
	q.head = 0

	for i := range items {
		q.cost -= items[i].cost()
	}
	q.hasSpace.Broadcast()
	return items
}

// stopIfEmpty reports whether the queue is empty or closed. If so, the serving goroutine must
// exit.
func (q *sendQueue) stopIfEmpty() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.head < len(q.items) && !q.closed {
		return false
	}
	q.running = false
	return true
}

// active reports whether a goroutine serves the queue.
func (q *sendQueue) active() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.running
}

// close rejects further items and wakes all waiters.
func (q *sendQueue) close() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.closed = true
	q.filled.Broadcast()
	q.hasSpace.Broadcast()
}
