package mailer

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/violations"
)

// A Report is the result of an audit.
type Report struct {
	Fates      map[Fate]int // counts the jobs
	Deliveries int
	Successors int // deliveries that had to wait for an earlier job of their key
	PausedJobs int // jobs that were sent during a pause of their tenant

	Leases, TenantLeases int // the most that were certainly held at once

	violations violations.List
}

// String gives the counts.
func (r *Report) String() string {
	return fmt.Sprintf("jobs %v; %d deliveries, %d behind another job of their key; %d jobs sent in a pause; up to %d leases, and %d of a tenant",
		r.Fates, r.Deliveries, r.Successors, r.PausedJobs, r.Leases, r.TenantLeases)
}

// Err returns nil if the queue has kept its promises. Otherwise it counts the violations of each rule, with examples.
func (r *Report) Err() error { return r.violations.Err() }

type audit struct {
	Report
	promised stele.QueueConfig
	events   map[Kind][]Event // by time
	lives    []life           // by offset
}

// A life is what is known about the job at one offset. Times are zero if the thing has not happened.
type life struct {
	Job
	fate      Fate
	sent      time.Time          // when Produce returned
	lastHeld  time.Time          // the latest time at which it certainly had a lease
	firstTold map[Fate]time.Time // when a call that gives it a fate first began
}

// Audit compares the books with the events.
func Audit(cfg Config, events []Event, books *Books) *Report {
	a := &audit{
		Report:   Report{Fates: map[Fate]int{}},
		promised: cfg.promised(),
		events:   map[Kind][]Event{},
		lives:    make([]life, books.End),
	}
	for _, e := range slices.SortedStableFunc(slices.Values(events), func(a, b Event) int { return a.At.Compare(b.At) }) {
		a.events[e.Kind] = append(a.events[e.Kind], e)
	}
	a.Deliveries = len(a.events[Started])

	a.identify(books.Letters)
	a.noteIntents()
	a.checkFates(books)
	a.checkCancels()
	a.checkOrder()
	a.checkConcurrency()
	a.checkRates()
	a.checkPauses()
	return &a.Report
}

// stamp formats a time for a message.
func stamp(t time.Time) string { return t.Format("15:04:05.000000") }

// life returns that of an offset, or a blank one beyond the end of the topic.
func (a *audit) life(offset stele.Offset) *life {
	if int(offset) >= len(a.lives) {
		return new(life)
	}
	return &a.lives[offset]
}

// identify finds the job and the fate of each offset.
func (a *audit) identify(letters []Letter) {
	offsets := map[uint64]stele.Offset{}
	place := func(job Job, offset stele.Offset) *life {
		l := a.life(offset)
		if int(offset) >= len(a.lives) {
			a.violations.Add("a job is lost", "%d is beyond the end of the topic", offset)
		}
		if other, known := offsets[job.ID]; job.ID == 0 || known && other != offset || l.ID != 0 && l.ID != job.ID {
			a.violations.Add("an offset does not have one job of its own", "%d has %+v and %+v", offset, l.Job, job)
		}

		offsets[job.ID] = offset
		l.Job = job
		return l
	}

	for _, e := range a.events[Sent] {
		place(e.Job, e.Offset).sent = e.At
	}
	for _, e := range a.events[Started] {
		place(e.Job, e.Offset)
	}
	for _, e := range a.events[seen] {
		a.life(e.Offset).Job = e.Job
	}
	for _, e := range a.events[Held] {
		a.life(e.Offset).lastHeld = e.At
	}

	for i := range a.lives {
		a.lives[i].fate = acked
	}
	for _, letter := range letters {
		l := place(letter.Job, letter.Offset)
		if l.fate != acked {
			a.violations.Add("a job has two letters", "%d is %s and %s", letter.Offset, l.fate, letter.Fate)
		}
		l.fate = letter.Fate
	}
}

// noteIntents sets firstTold.
func (a *audit) noteIntents() {
	tell := func(l *life, fate Fate, at time.Time) {
		if l.firstTold == nil {
			l.firstTold = map[Fate]time.Time{}
		}
		if first, told := l.firstTold[fate]; !told || at.Before(first) {
			l.firstTold[fate] = at
		}
	}

	for kind, fate := range map[Kind]Fate{Acking: acked, Rejecting: rejected, Canceling: canceled} {
		for _, e := range a.events[kind] {
			tell(a.life(e.Offset), fate, e.At)
		}
	}

	for _, e := range a.events[CancelingTenant] {
		ended := a.endOf(e, TenantCanceled)
		for i := range a.lives {
			if l := &a.lives[i]; l.Tenant == e.Tenant && !l.Made.After(ended) {
				tell(l, canceled, e.At)
			}
		}
	}
}

// lateCall bounds the time after which a call without a result can still take effect.
const lateCall = 2 * time.Minute

// endOf returns the time after which an intent has no effect.
func (a *audit) endOf(intent Event, result Kind) time.Time {
	if i := slices.IndexFunc(a.events[result], func(e Event) bool { return e.Call == intent.Call }); i >= 0 {
		return a.events[result][i].At
	}
	return intent.At.Add(lateCall)
}

// checkFates checks that no job has ended unless someone ended it, or its attempts were used up.
func (a *audit) checkFates(books *Books) {
	for offset, l := range a.lives {
		a.Fates[l.fate]++
		if _, told := l.firstTold[l.fate]; !told && l.fate != exhausted {
			a.violations.Add("a job is lost", "%d counts as %s, but only these were tried: %v", offset, l.fate, slices.Collect(maps.Keys(l.firstTold)))
		}
	}

	if books.Acked != int64(a.Fates[acked]) || books.Canceled != int64(a.Fates[canceled]) || books.Dropped != 0 {
		a.violations.Add("the totals are wrong", "%d acknowledged, %d canceled and %d dropped, want %v", books.Acked, books.Canceled, books.Dropped, a.Fates)
	}
}

// checkCancels checks that a canceled job has its letter, and no lease afterwards.
func (a *audit) checkCancels() {
	for _, e := range a.events[Canceled] {
		if l := a.life(e.Offset); l.fate != canceled || l.lastHeld.After(e.At) {
			a.violations.Add("a cancel has no effect", "%d was canceled at %s, is %s, and had a lease at %s", e.Offset, stamp(e.At), l.fate, stamp(l.lastHeld))
		}
	}

	for _, e := range a.events[TenantCanceled] {
		for offset, l := range a.lives {
			covered := l.Tenant == e.Tenant && !l.sent.IsZero() && l.sent.Before(e.Began)
			if covered && l.lastHeld.After(e.At) {
				a.violations.Add("a cancel has no effect", "%q was canceled at %s, and %d had a lease at %s", e.Tenant, stamp(e.At), offset, stamp(l.lastHeld))
			}
		}
	}
}

// checkOrder checks that all earlier jobs of a key can have ended when a job starts.
func (a *audit) checkOrder() {
	type key struct{ tenant, key string }
	offsets := map[key][]stele.Offset{}
	for offset, l := range a.lives {
		if l.Key != "" {
			offsets[key{l.Tenant, l.Key}] = append(offsets[key{l.Tenant, l.Key}], stele.Offset(offset))
		}
	}

	for _, e := range a.events[Started] {
		all := offsets[key{e.Job.Tenant, e.Job.Key}]
		place, _ := slices.BinarySearch(all, e.Offset)
		if place > 0 && a.lives[all[place-1]].earliestEnd().After(e.Job.Made) {
			a.Successors++
		}

		for _, earlier := range all[:place] {
			if l := &a.lives[earlier]; l.earliestEnd().After(e.At) {
				a.violations.Add("a job has overtaken another of its key", "%d started at %s, but %d was not %s before %s",
					e.Offset, stamp(e.At), earlier, l.fate, stamp(l.earliestEnd()))
			}
		}
	}
}

// earliestEnd returns a time until which the job was certainly unfinished.
func (l *life) earliestEnd() time.Time {
	if told := l.firstTold[l.fate]; told.After(l.lastHeld) {
		return told
	}
	return l.lastHeld
}
