package group

import (
	"cmp"
	"context"
	"errors"
	"math"

	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

// A partition is not fetched while its window is full, so that a slow key holds up only
// its own partition.
const (
	maxWindow     = 10_000   // records from the first unfinished one on, which a crash repeats
	maxQueued     = 1 << 20  // bytes that wait for their key in one partition
	maxQueuedAll  = 16 << 20 // and in all
	queueOverhead = 256      // bytes per record
)

var errGoexit = errors.New("the handler ended its goroutine")

// A dispatcher is a Run with several handlers or with retries. It takes a record only when a handler is
// free. If the record's key is in a handler, it waits in that key's queue. The goroutine
// that called Run owns all fields.
type dispatcher struct {
	runner
	ctx      context.Context
	windows  map[*claim]*window
	tails    map[taskKey]*task // the last task of each key in progress
	running  int
	queued   int // bytes
	finished chan *task
	err      error // why Run is ending

	waiting   int // postponed tasks that are yet to arrive on recovered
	recovered chan *task
	due       []*task // have arrived, and wait for a free handler

	hung      int // of the running calls, those whose tasks have gone on without them
	unsettled int // such tasks that are not settled yet
	returned  chan struct{}
}

// A window is the records of a claim from the first unfinished one on. It exists while
// any of them is queued or running.
type window struct {
	ctx     context.Context // of its handlers
	cancel  context.CancelFunc
	tasks   []*task
	active  int            // tasks that are queued or running
	queued  int            // bytes
	started storage.Offset // the highest that was given to a handler
	limit   storage.Offset // no task starts at or above it
	alone   bool           // it is full with one task; see crashes.go

	retrying int             // active tasks that have been postponed
	patience context.Context // of their waits; nil before the first
	giveUp   context.CancelFunc
}

type taskKey struct {
	partition ext.Partition
	key       string
}

type task struct {
	record Record
	window *window
	key    *taskKey // nil for a record without one
	next   *task    // with the same key

	// Set by the handler's goroutine.
	processed bool
	err       error
	hung      bool

	done     bool // processed, as the dispatcher has seen
	attempts int  // that failed
	retrying bool // counted in its window
}

func (run runner) concurrently(ctx context.Context) error {
	d := dispatcher{
		runner:    run,
		ctx:       ctx,
		windows:   map[*claim]*window{},
		tails:     map[taskKey]*task{},
		finished:  make(chan *task, run.cfg.Concurrency),
		recovered: make(chan *task),
		returned:  make(chan struct{}),
	}

	for d.err == nil {
		d.step()
	}

	// Run returns only after its handlers and retries have ended.
	for d.endRetries(); d.running+d.waiting+len(d.due) > 0; {
		d.step()
	}
	d.endCrashWatches()
	return d.err
}

// step takes a record, or waits for an event.
func (d *dispatcher) step() {
	if t := d.takeDue(); t != nil {
		d.resume(t)
		return
	}

	var ready, canceled, closed, revoke <-chan struct{}
	if d.cfg.Concurrency > 1 || d.running == 0 { // a single handler never overlaps with OnRevoke
		revoke = d.poller.revoke
	}
	if d.err == nil {
		canceled = d.ctx.Done()
		closed = d.open.Done()
	}

	if d.err == nil && d.running < d.cfg.Concurrency && d.queued < maxQueuedAll && len(d.finished) == 0 {
		t := new(task)
		ok, err := d.take(d.ctx, &t.record)
		if ok {
			d.add(t)
		}
		d.err = err
		if ok || err != nil {
			return
		}
		ready = d.fetcher.Ready()
	}

	select {
	case t := <-d.finished:
		d.finish(t)
	case t := <-d.recovered:
		d.waiting--
		d.due = append(d.due, t)
		d.reportRetry(&t.record)
	case <-d.returned:
		d.running--
		d.hung--
		d.comeBack()
	case <-revoke:
		d.endRetries()
		d.err = cmp.Or(d.err, d.revoke(d.ctx))
	case <-ready:
	case <-canceled:
		d.err = interrupted(d.ctx, d.open)
	case <-closed:
		d.err = interrupted(d.ctx, d.open)
	}
}

// takeDue returns a task that can be resumed now, or nil.
func (d *dispatcher) takeDue() *task {
	for i, t := range d.due {
		if d.running < d.cfg.Concurrency || (d.hung > 0 && t.over()) {
			d.due[i] = d.due[0]
			d.due = d.due[1:]
			return t
		}
	}
	return nil
}

func (d *dispatcher) add(t *task) {
	k := claimOf(&t.record)
	w := d.windows[k]
	if w == nil {
		w = &window{started: -1, limit: math.MaxInt64, alone: d.watchCrashes(k)}
		w.ctx, w.cancel = k.whileOwned(d.ctx)
		d.windows[k] = w
	}

	t.window = w
	w.tasks = append(w.tasks, t)
	w.active++
	d.countQueued(t, 1)

	var previous *task
	if t.record.Key != nil {
		t.key = &taskKey{k.partition(), string(t.record.Key)}
		previous = d.tails[*t.key]
		d.tails[*t.key] = t
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	if previous == nil {
		d.startLocked(t)
	} else {
		previous.next = t
		d.updateLocked(k, w)
	}
}

func (d *dispatcher) countQueued(t *task, sign int) {
	size := sign * (t.record.Size() + queueOverhead)
	t.window.queued += size
	d.queued += size
}

// startLocked starts the first task of a key's queue that is still wanted, if any.
func (d *dispatcher) startLocked(t *task) {
	d.checkLeaseLocked()
	for ; t != nil; t = d.retireLocked(t) {
		k := claimOf(&t.record)
		w := t.window
		d.countQueued(t, -1)
		if k.revoking || d.err != nil {
			// Only gaps are filled, so that finished records can be committed.
			w.limit = min(w.limit, w.started)
		}

		if k.owned() && d.ctx.Err() == nil && t.record.Offset < w.limit {
			d.updateLocked(k, w)
			if d.running == d.cfg.Concurrency { // the call before it hangs
				d.due = append(d.due, t)
				return
			}
			w.started = max(w.started, t.record.Offset)
			d.running++
			if w.alone {
				go d.workAlone(t, k.crashes.searchUntil)
			} else {
				d.spawn(t, d.finished)
			}
			return
		}
	}
}

// spawn calls the handler on a new goroutine, and then sends t to finished.
func (d *dispatcher) spawn(t *task, finished chan<- *task) {
	if d.letters != nil && d.cfg.ProcessTimeout != 0 {
		go d.watch(t, finished)
	} else {
		go d.work(t, finished)
	}
}

func (d *dispatcher) work(t *task, finished chan<- *task) {
	returned := false
	defer func() {
		if !returned {
			t.err = recordFailed(&t.record, errGoexit)
			claimOf(&t.record).handled.Failed.Add(1)
			d.reportFailure(d.site, &t.record, errGoexit)
		}
		finished <- t
	}()
	t.processed, t.err = d.call(t.window.ctx, &t.record)
	returned = true
}

func (d *dispatcher) finish(t *task) {
	if t.hung {
		d.hung++
		d.unsettled++
	} else {
		d.running--
	}
	if t.window.alone && !t.processed {
		d.endSearch(t)
	}
	if !d.postpone(t) {
		d.settle(t)
	}
}

// settle accounts for the last attempt of a task, and starts the next one with its key.
func (d *dispatcher) settle(t *task) {
	d.err = cmp.Or(d.err, t.err)
	if t.hung {
		d.unsettled--
	}
	if t.done = t.processed; !t.done {
		t.window.limit = min(t.window.limit, t.record.Offset) // the records from this one on are delivered again
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	for _, o := range [...]*obstacle{&claimOf(&t.record).failing, &claimOf(&t.record).unlettered} {
		if t.done && o.offset == t.record.Offset {
			o.end() // even if earlier records are still in their handlers
		}
	}
	d.startLocked(d.retireLocked(t))
}

// retireLocked accounts for a task that has run or never will, and returns the next one
// with its key.
func (d *dispatcher) retireLocked(t *task) *task {
	k := claimOf(&t.record)
	w := t.window
	t.record.Record = topic.Record{}
	if t.retrying {
		w.retrying--
	}
	if t.next == nil && t.key != nil {
		delete(d.tails, *t.key)
	}

	// A commit covers all earlier records, so it stops at the first unfinished one.
	for len(w.tasks) > 0 && w.tasks[0].done {
		d.markLocked(k, deliveryOf(&w.tasks[0].record).After)
		w.tasks[0] = nil
		w.tasks = w.tasks[1:]
	}

	w.active--
	if w.active == 0 {
		w.cancel()
		delete(d.windows, k)
		if len(w.tasks) == 0 {
			d.markLocked(k, k.delivered) // include the hole that follows
		} else if k.owned() {
			d.redeliverLocked(k)
		}
		d.releaseIfIdleLocked(k)
		if k.revoking {
			d.poller.revoke.set()
		}
	}

	d.updateLocked(k, w)
	return t.next
}

// updateLocked makes k reflect its window. A full one reopens when it is half empty.
func (d *dispatcher) updateLocked(k *claim, w *window) {
	k.busy = w.active > 0
	scale := 1
	if k.throttled {
		scale = 2
	}

	full := k.busy && (w.alone || scale*len(w.tasks) >= maxWindow || scale*w.queued >= maxQueued || w.retrying >= d.cfg.Concurrency)
	if full != k.throttled {
		k.throttled = full
		d.updateStreamLocked(k)
	}
}
