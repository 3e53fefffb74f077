package bank

import (
	"fmt"
	"slices"
	"time"

	"github.com/stelelog/stele/internal/testkit/violations"
	"github.com/stelelog/stele/topic/kv"
)

// cancelMargin covers the rounding of a timer's delay, and the difference between the clocks of two processes.
const cancelMargin = 10 * time.Millisecond

// A Report is the result of an audit.
type Report struct {
	Committed       int // transfers
	UnknownWhole    int // transfers with an unknown outcome that were committed
	UnknownAbsent   int
	Fired, Canceled int // timers
	CanceledInTime  int // timers that must not fire

	violations violations.List
}

// String gives the counts.
func (r *Report) String() string {
	return fmt.Sprintf("%d transfers; with an unknown outcome, %d whole and %d absent; %d timers fired and %d canceled, %d certainly in time",
		r.Committed, r.UnknownWhole, r.UnknownAbsent, r.Fired, r.Canceled, r.CanceledInTime)
}

// Err returns nil if the books balance. Otherwise it counts the violations of each rule, with examples.
func (r *Report) Err() error { return r.violations.Err() }

type audit struct {
	Report
	books   *Books
	records map[message]int // how often each is in its topic
}

// A message is the record of a transfer in one topic.
type message struct{ topic, id string }

// Audit compares the books with the history. exact reports whether the cluster had to keep delays exactly until a time.
func (h *History) Audit(books *Books, exact func(time.Time) bool) *Report {
	h.mu.Lock()
	defer h.mu.Unlock()

	a := &audit{books: books, records: map[message]int{}}
	a.checkLogs()

	balances := map[int]int{}
	cancels := map[string][]*Attempt{}
	for _, t := range h.attempts {
		if a.checkTransfer(t) {
			balances[t.From] -= t.Amount
			balances[t.To] += t.Amount
			cancels[t.Cancels] = append(cancels[t.Cancels], t)
		}
	}

	for account := range accounts {
		a.expect("a balance is wrong", balanceKey(account), a.number(balanceKey(account)), balances[account])
	}
	for _, t := range h.attempts {
		a.checkTimer(t, cancels[t.ID], exact)
	}
	for m := range a.records {
		a.violations.Add("a record belongs to no transfer", "%v", m)
	}

	// This shows a lost timer even if its cancellation may have been in time.
	a.expect("the scheduler's count is wrong", "Canceled", int(books.Scheduler.Canceled), a.Canceled)
	return &a.Report
}

func (a *audit) expect(rule, subject string, got, want int) {
	if got != want {
		a.violations.Add(rule, "%s has %d, want %d", subject, got, want)
	}
}

func (a *audit) number(key string) int { return number(a.books.Keys[key]) }

// revision returns that of a transfer's commit, or 0.
func (a *audit) revision(id string) kv.Revision { return a.books.Keys[transferKey(id)].Revision }

// take returns how often a message is in its topic, and accounts for it.
func (a *audit) take(m message) int {
	defer delete(a.records, m)
	return a.records[m]
}

// checkLogs counts the records, and checks their order and that each was handled once.
func (a *audit) checkLogs() {
	total := 0
	for at, ids := range a.books.Logs {
		total += len(ids)
		key := totalKey(at.Topic, at.Partition)
		a.expect("a partition's total is wrong", key, a.number(key), len(ids))

		for i, id := range ids {
			a.records[message{at.Topic, id}]++
			a.expect("a record of "+at.Topic+" is not handled once", id, a.books.Handled(at.Topic, id), 1)

			if at.Topic != Timers && i > 0 && a.revision(id) < a.revision(ids[i-1]) {
				a.violations.Add("records are not in commit order", "%s at offset %d of %v follows %s", id, i, at, ids[i-1])
			}
		}
	}

	a.expect("the scheduler's count is wrong", "Delivered", int(a.books.Scheduler.Delivered), total)
}

// checkTransfer checks that a transfer is whole or absent, as its outcome allows, and reports whether it is committed.
func (a *audit) checkTransfer(t *Attempt) bool {
	revision := a.revision(t.ID)
	switch {
	case t.outcome == Acknowledged && revision != t.revision:
		a.violations.Add("an acknowledged transfer is lost or has moved", "%s has revision %d, want %d", t.ID, revision, t.revision)
	case t.outcome == Failed && revision != 0:
		a.violations.Add("a failed transfer is committed", "%s has revision %d", t.ID, revision)
	case t.outcome == Unknown && revision != 0:
		a.UnknownWhole++
	case t.outcome == Unknown:
		a.UnknownAbsent++
	}

	want := 0
	if revision != 0 {
		want = 1
		a.Committed++
	}

	subject := fmt.Sprintf("%s (%s)", t.ID, t.outcome)
	a.expect("a transfer is repeated", subject, a.number(transferKey(t.ID)), want)
	a.expect("an event does not match its commit", subject, a.take(message{Events, t.ID}), want)
	a.expect("a job does not match its commit", subject, a.take(message{Jobs, t.ID}), want)
	return revision != 0
}

// checkTimer checks the timer of t, given the committed transfers that cancel it.
func (a *audit) checkTimer(t *Attempt, cancels []*Attempt, exact func(time.Time) bool) {
	fired := a.take(message{Timers, t.ID})
	if t.Timer == 0 || a.revision(t.ID) == 0 {
		a.expect("a timer has fired that was never set", t.ID, fired, 0)
		return
	}

	// A cancellation that was committed first finds nothing. The delay starts no earlier than the call that sets it.
	cancels = slices.DeleteFunc(cancels, func(c *Attempt) bool { return a.revision(c.ID) < a.revision(t.ID) })
	inTime := slices.ContainsFunc(cancels, func(c *Attempt) bool {
		return c.outcome == Acknowledged && c.ended.Sub(t.began) < t.Timer-cancelMargin && exact(c.ended)
	})

	switch {
	case inTime:
		a.CanceledInTime++
		a.expect("a timer has fired that was canceled in time", t.ID, fired, 0)
	case len(cancels) == 0 || fired > 0:
		a.expect("a timer has not fired once", t.ID, fired, 1)
	}

	if fired == 0 {
		a.Canceled++
	} else {
		a.Fired++
	}
}
