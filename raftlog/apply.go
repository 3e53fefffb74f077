package raftlog

import (
	"errors"
	"fmt"
	"runtime/debug"
	"sync"

	"github.com/stelelog/stele/storage"
)

// StateMachine receives the committed entries of a group. The host calls it from one goroutine
// at a time per group. A panic or an error fails only that group, and only on this node.
type StateMachine interface {
	// Apply applies committed entries in log order and stores the result of entries[i] in
	// results[i], which starts zeroed. It must be deterministic: all replicas get the same
	// entries, but in different batches. It may retain the Data of an entry, which is
	// immutable, but not the two slices. A rejected command belongs in its result; a returned
	// error fails the group on this node.
	//
	// After a restart, entries that were not durable in the log are applied again.
	Apply(entries []Entry, results []Result) error
	// Applied is called when the entries of the last Apply, up to last, are readable in the
	// group's log. It returns before proposers, waiting reads, Group.Status and Group.Readable
	// see the new index, so a completed read sees whatever Applied published.
	Applied(last Index)
}

// Result is the result of applying one entry.
type Result struct {
	// Verdict, BaseOffset and Count are stored in the log. A zero Verdict means VerdictEmpty,
	// VerdictConfig or VerdictControl, according to the kind of entry. That default is always
	// used if GroupOptions.State is set.
	//
	// An entry with VerdictData takes Count offsets starting at BaseOffset, which must be the
	// log's next offset. Other verdicts ignore both fields.
	Verdict    Verdict
	BaseOffset Offset
	Count      uint32
	// Value is passed to the proposer, if it is on this node.
	Value any
	// Err is passed to the proposer. It rejects the command and does not fail the group.
	Err error
}

// Proposal is the outcome of a call to Propose.
type Proposal struct {
	Index  Index // of the entry, if Err is nil
	Term   Term  // of the entry, if Err is nil
	Result Result
	// Err is nil if the entry is durable on a quorum and was applied on this node. Otherwise it
	// matches ErrRetry, ErrRefused or ErrOutcomeUnknown.
	Err error
}

// applier applies the committed entries of one group. It occupies a goroutine only while it has
// entries, and a slow state machine delays no other group.
type applier struct {
	mu struct {
		sync.Mutex
		queue   []applyBatch
		running bool          // run is scheduled or in progress
		halted  error         // if not nil, no further batch is applied
		quiet   chan struct{} // if not nil, closed when run returns
	}

	// Owned by run.
	results []Result
	entries []storage.LogEntry
}

// applyBatch holds the committed entries from one call to Core.Effects, and owns their
// proposals.
type applyBatch struct {
	entries []Entry
	waiting []*proposal // nil, or the local proposal of each entry
}

// end fails the remaining proposals of the batch.
func (b *applyBatch) end(err error) {
	for i, p := range b.waiting {
		if p != nil {
			b.waiting[i] = nil
			p.end(Proposal{Err: Unknown(err)})
		}
	}
}

// applyDone reports to the loop that a group has applied the entries up to last.
type applyDone struct {
	group *Group
	last  Index
	log   storage.LogPosition
}

// enqueue queues a batch and schedules run if necessary.
func (a *applier) enqueue(g *Group, b applyBatch) {
	a.mu.Lock()
	if err := a.mu.halted; err != nil {
		a.mu.Unlock()
		b.end(err)
		return
	}

	a.mu.queue = append(a.mu.queue, b)
	start := !a.mu.running
	a.mu.running = true
	a.mu.Unlock()

	if start {
		g.host.appliers.add(g)
	}
}

// halt fails all queued batches with err. The returned channel is closed when the batch in
// progress, if any, has finished.
func (a *applier) halt(err error) <-chan struct{} {
	a.mu.Lock()
	defer a.mu.Unlock()

	if a.mu.halted == nil {
		a.mu.halted = err
	}
	if a.mu.quiet == nil {
		a.mu.quiet = make(chan struct{})
		if !a.mu.running {
			close(a.mu.quiet)
		}
	}
	return a.mu.quiet
}

// halted returns the first error that halt was called with.
func (a *applier) halted() error {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.halted
}

func (a *applier) run(g *Group) {
	for {
		batch, more := a.next()
		if !more {
			return
		}

		if cause := g.applyBatch(&batch); cause != nil {
			err := &GroupFailedError{Group: g.id, Replica: g.replica, Cause: cause}
			a.halt(err)
			batch.end(err)
			g.failSoon(cause)
		}
	}
}

// next returns the next batch, or false if run must return.
func (a *applier) next() (applyBatch, bool) {
	a.mu.Lock()
	if a.mu.halted == nil && len(a.mu.queue) > 0 {
		b := a.mu.queue[0]
		a.mu.queue = dropFront(a.mu.queue, 1)
		a.mu.Unlock()
		return b, true
	}

	rest := a.mu.queue
	err := a.mu.halted
	if len(rest) == 0 {
		a.mu.running = false
		if a.mu.quiet != nil {
			close(a.mu.quiet)
		}
		a.mu.Unlock()
		return applyBatch{}, false
	}

	// The applier was halted. Failing a batch runs proposal callbacks, so the lock is released first.
	a.mu.queue = nil
	a.mu.Unlock()

	for i := range rest {
		rest[i].end(err)
	}
	return a.next()
}

// applyBatch applies a batch, appends it to the log, and completes its proposals.
func (g *Group) applyBatch(b *applyBatch) (err error) {
	defer recoverInto(&err, "apply")

	a := &g.applier
	n := len(b.entries)
	if cap(a.results) < n {
		a.results = make([]Result, n)
	}
	results := a.results[:n]
	clear(results)

	// A state machine that persists its own state may be ahead of the log.
	known := 0
	for known < n && b.entries[known].Index <= g.machineAt {
		known++
	}
	if known < n {
		if err := g.machine.Apply(b.entries[known:], results[known:]); err != nil {
			return fmt.Errorf("raftlog: apply: %w", err)
		}
	}

	if err := g.appendLog(b.entries, results); err != nil {
		return err
	}

	last := b.entries[n-1].Index
	g.readers.served(g.host.ticks.Load())
	// Reads complete based on g.applied, so the state machine must publish first.
	g.machine.Applied(last)
	g.applied.Store(uint64(last))

	g.host.stats.applyBatches.Add(1)
	g.host.stats.entriesApplied.Add(uint64(n))
	done := applyDone{group: g, last: last, log: g.log.Position()}
	g.host.mailbox.post(func(in *inbox) { in.of(g).applied = append(in.of(g).applied, done) })

	for i, p := range b.waiting {
		if p != nil {
			b.waiting[i] = nil
			p.end(Proposal{Index: b.entries[i].Index, Term: b.entries[i].Term, Result: results[i]})
		}
	}
	return nil
}

// appendLog appends the entries that the log lacks. After a restart, the log may be ahead of a
// state machine that persists its own state.
func (g *Group) appendLog(entries []Entry, results []Result) error {
	at := g.log.Position()
	next := at.NextOffset
	out := g.applier.entries[:0]
	for i := range entries {
		e := &entries[i]
		if e.Index <= at.LastIndex {
			continue
		}

		le := storage.LogEntry{
			Entry:      storage.Entry{Index: e.Index, Term: e.Term, Kind: e.Kind, Data: e.Data},
			Verdict:    results[i].Verdict,
			BaseOffset: next,
		}
		if le.Verdict == 0 || g.ownState {
			// A state machine that persists its own state may have skipped this entry, and the
			// log must be identical on all replicas.
			le.Verdict = verdictByKind(e)
		}

		if le.Verdict == VerdictData {
			if results[i].BaseOffset != next {
				return fmt.Errorf("raftlog: state machine gave entry %d offset %d, want %d", e.Index, results[i].BaseOffset, next)
			}
			le.Count = results[i].Count
			next += Offset(le.Count)
		}
		out = append(out, le)
	}

	err := g.log.Append(out)
	clear(out)
	g.applier.entries = out[:0]
	return err
}

func verdictByKind(e *Entry) Verdict {
	switch {
	case e.Kind != storage.EntryNormal:
		return VerdictConfig
	case len(e.Data) == 0:
		return VerdictEmpty
	default:
		return VerdictControl
	}
}

var errPanic = errors.New("raftlog: panic")

// recoverInto converts a panic into an error. It must be deferred.
func recoverInto(err *error, where string) {
	if p := recover(); p != nil {
		*err = fmt.Errorf("%w in %s: %v\n%s", errPanic, where, p, debug.Stack())
	}
}

// applyQueue runs the appliers of a host. A goroutine for each would spend more time
// growing its stack than applying a small entry, so a worker goes on to the next group.
//
// While groups wait, one worker has been started and has not yet taken any. A state
// machine that blocks therefore delays no other group.
type applyQueue struct {
	mu      sync.Mutex
	groups  []*Group // groups[next:] wait; each at most once
	next    int
	pending bool // a worker was started and has not looked at groups yet
}

// add schedules the applier of g.
func (q *applyQueue) add(g *Group) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if q.next > 0 && len(q.groups) == cap(q.groups) {
		n := copy(q.groups, q.groups[q.next:])
		clear(q.groups[n:])
		q.groups = q.groups[:n]
		q.next = 0
	}

	q.groups = append(q.groups, g)
	q.startLocked()
}

// startLocked starts a worker if groups are waiting and no worker is pending.
func (q *applyQueue) startLocked() {
	if !q.pending && q.next < len(q.groups) {
		q.pending = true
		q.groups[q.next].host.wg.Go(q.work)
	}
}

func (q *applyQueue) work() {
	for g := q.take(true); g != nil; g = q.take(false) {
		g.applier.run(g)
	}
}

// take returns the next group, or nil. first is true for a worker's first call.
func (q *applyQueue) take(first bool) *Group {
	q.mu.Lock()
	defer q.mu.Unlock()

	q.pending = q.pending && !first
	if q.next == len(q.groups) {
		return nil
	}

	g := q.groups[q.next]
	q.groups[q.next] = nil
	q.next++
	q.startLocked()
	return g
}
