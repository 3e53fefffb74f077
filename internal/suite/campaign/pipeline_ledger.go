//go:build unix

package main

import (
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/testkit/ledger"
)

// The topics of the pipeline story. All but the last two have the partitions of ordersTopic.
const (
	ordersTopic    = "orders"
	invoicesTopic  = "invoices"
	shipmentsTopic = "shipments"
	remindersTopic = "reminders"
	failedTopic    = "failed" // dead letters
	pricesTopic    = "prices" // compacted

	pipelinePartitions = 2
	maxPartitions      = 4
	reminderDelay      = time.Second
)

// copyTopics are the transform's outputs and the child.
var copyTopics = []string{invoicesTopic, shipmentsTopic, remindersTopic}

// poison reports whether queue workers reject an order.
func poison(n number) bool { return n%25 == 0 }

// answer is what a client was told of a request.
type answer uint8

const (
	nothing  answer = iota // it waits for the answer, or the outcome is unknown
	acked                  // the request has taken effect
	rejected               // it has not, and will not
)

// An order is a record that was passed to Accept.
type order struct {
	node  int
	first number // of its call
	sent  time.Time
	told  answer
	seen  bool

	attempts []int // of its deliveries by the queue
	settled  int   // the clock when an ack or reject was confirmed, or 0
}

// A pipelineLedger checks what the clients of the pipeline story observe:
//
//   - An accepted order is read once, in the order of its node and partition. A
//     refused one is never read, and a call is read whole or not at all.
//   - The transform's outputs and the child hold the same sequence as the parent,
//     and no reminder is read before its delay.
//   - A group delivers every order. Its offset never falls, and a new member
//     gets nothing below it.
//   - A queue delivers every order, never twice with one attempt number and never
//     after its acknowledgment. A rejected order is dead-lettered once.
//
// It is safe for concurrent use.
type pipelineLedger struct {
	ledger.Violations
	copies []string // topics that must equal ordersTopic, partition by partition

	mu        sync.Mutex
	orders    []order
	logs      map[string]*[maxPartitions][]number
	consumed  [maxPartitions][]number
	committed [maxPartitions]int64
	clock     int // counts confirmed acks and rejects
	repeats   int // deliveries by the group and the queue after the first
}

func newPipelineLedger(copies ...string) *pipelineLedger {
	l := &pipelineLedger{copies: copies, logs: map[string]*[maxPartitions][]number{}}
	for _, topic := range append([]string{ordersTopic, failedTopic}, copies...) {
		l.logs[topic] = new([maxPartitions][]number)
	}
	return l
}

// issue returns the numbers for one call of Accept. With n zero, first is the next number.
func (l *pipelineLedger) issue(node, n int, now time.Time) (first number) {
	l.mu.Lock()
	defer l.mu.Unlock()
	first = number(len(l.orders))
	l.orders = append(l.orders, slices.Repeat([]order{{node: node, first: first, sent: now}}, n)...)
	return first
}

// answered records the result of a call.
func (l *pipelineLedger) answered(first number, told answer) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for n := int(first); n < len(l.orders) && l.orders[n].first == first; n++ {
		l.orders[n].told = told
	}
}

// acceptedSince reports whether an order from mark on was accepted.
func (l *pipelineLedger) acceptedSince(mark number) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.orders[mark:], func(o order) bool { return o.told == acked })
}

// extendLocked adds a record to a log that is read in order, possibly more than once.
// It reports whether the record is new.
func (l *pipelineLedger) extendLocked(who string, log *[]number, at place, n number) bool {
	switch end := int64(len(*log)); {
	case n >= number(len(l.orders)):
		l.Violate("%s: order %d at %v was never sent", who, n, at)
	case at.Offset > end:
		l.Violate("%s: skipped from offset %d to %v", who, end, at)
	case at.Offset == end:
		*log = append(*log, n)
		return true
	case (*log)[at.Offset] != n:
		l.Violate("%s: order %d at %v, where order %d was read", who, n, at, (*log)[at.Offset])
	}
	return false
}

// read records that a reader got an order from a topic.
func (l *pipelineLedger) read(topic string, at place, n number, now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.extendLocked(topic, &l.logs[topic][at.Partition], at, n) {
		return
	}
	switch o := &l.orders[n]; topic {
	case ordersTopic:
		if o.seen {
			l.Violate("%s: order %d is repeated at %v", topic, n, at)
		}
		o.seen = true
	case remindersTopic:
		if waited := now.Sub(o.sent); waited < reminderDelay-time.Millisecond { // stamps are in milliseconds
			l.Violate("%s: order %d arrived after %v", topic, n, waited)
		}
	}
}

// offsets returns the group's offsets as last described.
func (l *pipelineLedger) offsets() [maxPartitions]int64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.committed
}

// described records a group's offset. Calls must follow the order of their requests.
func (l *pipelineLedger) described(at place) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if before := l.committed[at.Partition]; at.Offset < before {
		l.Violate("group: the offset fell from %d to %v", before, at)
	}
	l.committed[at.Partition] = at.Offset
}

// delivered records that a member got an order. floor is the group's offset from
// before the member joined.
func (l *pipelineLedger) delivered(at place, n number, floor int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if at.Offset < floor {
		l.Violate("group: %v was delivered after offset %d was committed", at, floor)
	}
	// The streams of two members may be read out of order, so gaps are judged later.
	log := &l.consumed[at.Partition]
	for int64(len(*log)) <= at.Offset {
		*log = append(*log, noOrder)
	}
	if before := (*log)[at.Offset]; before == n {
		l.repeats++
	} else if before != noOrder {
		l.Violate("group: order %d at %v, where order %d was delivered", n, at, before)
	}
	(*log)[at.Offset] = n
}

// noOrder marks an offset that the group has not delivered.
const noOrder = ^number(0)

// now returns the clock to pass to leased for a receive that begins afterwards.
func (l *pipelineLedger) now() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.clock
}

// leased records that a worker got an order.
func (l *pipelineLedger) leased(n number, attempt, began int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if n >= number(len(l.orders)) {
		l.Violate("queue: order %d was never sent", n)
		return
	}
	switch o := &l.orders[n]; {
	case o.settled > 0 && o.settled <= began:
		l.Violate("queue: order %d was leased after it was settled", n)
	case slices.Contains(o.attempts, attempt):
		l.Violate("queue: order %d was leased twice as attempt %d", n, attempt)
	default:
		l.repeats += min(len(o.attempts), 1)
		o.attempts = append(o.attempts, attempt)
	}
}

// settled records a confirmed ack or reject.
func (l *pipelineLedger) settled(orders []number) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.clock++
	for _, n := range orders {
		if n >= number(len(l.orders)) {
			continue // leased reported it
		}
		if l.orders[n].settled > 0 {
			l.Violate("queue: order %d was settled under two leases", n)
		}
		l.orders[n].settled = l.clock
	}
}

// compare checks that the copies agree with the parent as far as both were read.
func (l *pipelineLedger) compare() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for p, want := range l.logs[ordersTopic] {
		for _, topic := range l.copies {
			got := l.logs[topic][p]
			for i := range min(len(got), len(want)) {
				if got[i] != want[i] {
					l.Violate("%s: order %d at %v, where %s has order %d", topic, got[i], placeAt(p, int64(i)), ordersTopic, want[i])
					break
				}
			}
		}
	}
}

// stalled names a stage that has not passed on any order from mark on in one of the
// partitions, if there is one.
func (l *pipelineLedger) stalled(mark number, partitions int) string {
	l.mu.Lock()
	defer l.mu.Unlock()
	recent := func(n number) bool { return n >= mark && n != noOrder }
	for p, orders := range l.logs[ordersTopic][:partitions] {
		for _, topic := range append([]string{ordersTopic}, l.copies...) {
			if !slices.ContainsFunc(l.logs[topic][p], recent) {
				return fmt.Sprintf("%s/%d", topic, p)
			}
		}
		if !slices.ContainsFunc(l.consumed[p], recent) {
			return fmt.Sprintf("the group in partition %d", p)
		}
		if !slices.ContainsFunc(orders, func(n number) bool { return recent(n) && l.orders[n].settled > 0 }) {
			return fmt.Sprintf("the queue in partition %d", p)
		}
	}
	return ""
}

// checkIngress judges ordersTopic once every backlog is delivered and it is read to its end.
func (l *pipelineLedger) checkIngress() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, o := range l.orders {
		switch {
		case o.told == acked && !o.seen:
			l.Violate("order %d was accepted by %s and is lost", i, nodeName(o.node))
		case o.told == rejected && o.seen:
			l.Violate("order %d was refused and read", i)
		case o.seen != l.orders[o.first].seen:
			l.Violate("only one of the orders %d and %d of one call was read", o.first, i)
		}
	}
	for _, log := range l.logs[ordersTopic] {
		newest := map[int]number{} // by node
		for _, n := range log {
			if o := l.orders[n]; o.told == acked {
				if n < newest[o.node] {
					l.Violate("order %d of %s follows its order %d", n, nodeName(o.node), newest[o.node])
				}
				newest[o.node] = n
			}
		}
	}
}

// incomplete describes a later stage that does not have exactly the orders read from
// ordersTopic, or returns "".
func (l *pipelineLedger) incomplete() string {
	l.mu.Lock()
	defer l.mu.Unlock()

	var rejects []number
	for i, o := range l.orders {
		if o.seen && len(o.attempts) == 0 {
			return fmt.Sprintf("the queue did not deliver order %d", i)
		}
		if o.seen && poison(number(i)) {
			rejects = append(rejects, number(i))
		}
	}
	if got := slices.Sorted(slices.Values(l.logs[failedTopic][0])); !slices.Equal(got, rejects) {
		return fmt.Sprintf("the %d dead letters are not the %d rejected orders", len(got), len(rejects))
	}

	for p, want := range l.logs[ordersTopic] {
		for _, topic := range l.copies {
			if got := l.logs[topic][p]; !slices.Equal(got, want) {
				return fmt.Sprintf("the %d records of %s/%d are not its %d orders", len(got), topic, p, len(want))
			}
		}
		if !slices.Equal(l.consumed[p], want) {
			return fmt.Sprintf("the group did not deliver every order of partition %d", p)
		}
		if l.committed[p] != int64(len(want)) {
			return fmt.Sprintf("the group's offset in partition %d is %d, want %d", p, l.committed[p], len(want))
		}
	}
	return ""
}

// pipelineTotals counts orders.
type pipelineTotals struct{ accepted, unknown, read, deadLetters, repeats int }

func (l *pipelineLedger) totals() (t pipelineTotals) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, o := range l.orders {
		if o.told == acked {
			t.accepted++
		} else if o.told == nothing {
			t.unknown++
		}
		if o.seen {
			t.read++
		}
	}
	t.deadLetters = len(l.logs[failedTopic][0])
	t.repeats = l.repeats
	return t
}
