package queue

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/queue/postponed"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/feature/store/statehost"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

const (
	// A queue parks the records that are over shortDelay from their time if it has
	// crowdedDelayed delayed ones. Otherwise it parks those that are over longDelay from
	// it or have been failing for that long, if that frees enough of the log; see server_unpin.go.
	crowdedDelayed                   = queuestate.MaxUnsettled / 2
	shortDelay     queuestate.Millis = 100
	longDelay      queuestate.Millis = 60_000
	// leaveDelay is the least delay of a record that is to be parked, so that the parker finds it.
	leaveDelay = 3 * shortDelay

	// maxReturned is the number of ready records up to which parked ones return. It leaves
	// room for new records, however many are due.
	maxReturned = 1024
	// parkBytes is the size after which a batch of tasks is closed.
	parkBytes = 1 << 20

	parkIdle  = 20 * time.Millisecond // least pause after a pass that found no work
	parkRetry = time.Second           // pause after a failure
	parkWarn  = time.Minute           // least interval between warnings
)

// UseStores lets queues keep delayed records on disk. Without it, they count against the
// limit of unsettled records. All nodes of a cluster must call it, or none.
func (s *Service) UseStores(host *statehost.Service) { s.stores.Store(host.Stores()) }

// A parker moves a partition's delayed records to the topic's store and back; see package
// queuestate. It takes one step at a time, so no task is stored behind one that it has read.
type parker struct {
	*server
	store  *stores.Handle // nil until it is needed, and after a failure
	warned time.Time      // monotonic

	queues map[queuestate.Token]*parkNotes
	pins   pinCosts

	trim, trimmed []byte    // the next command, and the last that succeeded
	trimAt        time.Time // monotonic
}

// parkNotes are what a parker remembers about a queue.
type parkNotes struct {
	tooLarge map[storage.Offset]bool // records that were found to exceed queuestate.MaxBody
	blocked  bool                    // the first stored task is due, but did not fit

	// The records below old were first delivered over longDelay ago, and those below recent by noted.
	old, recent storage.Offset
	noted       queuestate.Millis
}

// update brings n up to date with q.
func (n *parkNotes) update(st *queuestate.State, q *queuestate.Queue) {
	if n.recent == 0 || st.Now >= n.noted+longDelay {
		n.old = n.recent
		n.recent = q.Next()
		n.noted = st.Now
	}
	n.blocked = n.blocked && q.Shelf.Due(st.Now)
	maps.DeleteFunc(n.tooLarge, func(o storage.Offset, _ bool) bool { return !q.Has(o) })
}

// A parkPlan is the work of one queue.
type parkPlan struct {
	queue   queuestate.Token
	parking bool
	delayed []queuestate.Task
	leaving []storage.Offset // sorted; to be parked at their next delay, however short
	query   postponed.Query  // zero if nothing can return
}

// needsParker reports, in constant time, whether planParking may find work.
func needsParker(st *queuestate.State, q *queuestate.Queue) bool {
	_, delayed, parking := q.Waiting()
	return delayed+parking > 0 || q.Shelf.Due(st.Now) || q.Retrying()
}

// planParking decides what to do for q. unpin is the result of unpinBelow.
func planParking(st *queuestate.State, q *queuestate.Queue, notes *parkNotes, unpin storage.Offset) parkPlan {
	ready, delayed, parking := q.Waiting()
	plan := parkPlan{queue: q.ID, parking: parking > 0}
	manyReturned := false

	if q.Shelf.Due(st.Now) {
		var tasks, bytes int
		if tasks, bytes, manyReturned = st.Capacity(q); ready <= maxReturned/2 && tasks > 0 {
			plan.query = postponed.Query{Shelf: q.Shelf, Now: st.Now + q.Shelf.Ahead, Tasks: min(tasks, maxReturned-ready), Bytes: bytes}
		}
	} else if len(q.Recalled()) > 0 { // jobs that were retried early and failed again must make room for the next
		_, _, manyReturned = st.Capacity(q)
	}

	if unpin > 0 {
		plan.leaving = slices.DeleteFunc(q.Pinning(min(notes.old, unpin)), func(o storage.Offset) bool { return notes.tooLarge[o] })
	}
	if notes.blocked { // a large task returns only to a queue that has no other from the store
		plan.leaving = append(plan.leaving, q.Returned()...)
		slices.Sort(plan.leaving)
	}

	crowded := delayed >= crowdedDelayed
	stays := func(t queuestate.Task) bool {
		_, leaving := slices.BinarySearch(plan.leaving, t.Offset)
		makesRoom := crowded || (manyReturned && t.Body != "")
		waitsLong := t.Offset < unpin && t.Due > st.Now+longDelay
		return notes.tooLarge[t.Offset] || !(makesRoom || leaving || waitsLong)
	}
	if crowded || manyReturned || unpin > 0 || notes.blocked {
		plan.delayed = slices.DeleteFunc(q.Delayed(st.Now+shortDelay), stays)
	}
	return plan
}

// delayForParking lengthens the delay of a Nack or Snooze if the parker waits for one of its records.
func (s *server) delayForParking(op queuestate.Op) queuestate.Op {
	if leaving := s.leaving.Load(); leaving != nil && (op.Kind == queuestate.Nack || op.Kind == queuestate.Snooze) {
		for _, item := range op.Items {
			if _, found := slices.BinarySearch((*leaving)[op.Queue], item.Offset); found {
				op.Wait = max(op.Wait, leaveDelay)
			}
		}
	}
	return op
}

func (p *parker) run(ctx context.Context) {
	clock.Loop(ctx, nil, func() clock.Wake {
		woken := p.postponed.Wait()
		if p.stores.Load() == nil {
			return clock.Wake{On: woken}
		}

		worked, err := p.pass(ctx)
		untilTrim, trimErr := p.trimStore(ctx)
		switch err = errors.Join(err, trimErr); {
		case err != nil:
			if now := time.Now(); ctx.Err() == nil && now.Sub(p.warned) >= parkWarn {
				p.warned = now
				p.log().Warn("cannot move postponed tasks to or from their store; retrying", zap.Error(err))
			}
			p.store = nil
			return clock.Wake{After: parkRetry}
		case worked:
			return clock.Wake{After: time.Nanosecond}
		}

		_ = clock.Sleep(ctx, parkIdle, nil) // the loop checks ctx
		return clock.Wake{On: woken, After: untilTrim}
	})
}

// pass takes a step for each queue that has work.
func (p *parker) pass(ctx context.Context) (worked bool, failed error) {
	t, err := p.env.Meta.TopicByIncarnation(p.leader.Partition().Incarnation)
	if err != nil || t.State != metastore.TopicActive {
		return false, err
	}

	p.findAged(t.Config.Retention.Age)

	var plans []parkPlan
	known := p.queues
	leaving := map[queuestate.Token][]storage.Offset{}
	p.queues = map[queuestate.Token]*parkNotes{}
	p.view(func(st *queuestate.State) {
		unpin := p.pins.unpinBelow(st, t.Config.Retention)
		for _, q := range st.Queues {
			notes := known[q.ID]
			if notes == nil {
				notes = &parkNotes{tooLarge: map[storage.Offset]bool{}}
			}
			p.queues[q.ID] = notes
			notes.update(st, q)

			if needsParker(st, q) {
				plan := planParking(st, q, notes, unpin)
				plans = append(plans, plan)
				leaving[q.ID] = plan.leaving
			}
		}
	})
	p.leaving.Store(&leaving)

	for _, plan := range plans {
		parked, parkErr := p.park(ctx, plan)
		resumed, err := p.resume(ctx, plan)
		if err = errors.Join(parkErr, err); !errors.Is(err, ErrNotFound) {
			worked = worked || parked || resumed
			failed = errors.Join(failed, err)
		}
	}
	return worked, failed
}

// park copies a batch of delayed records to the store.
func (p *parker) park(ctx context.Context, plan parkPlan) (bool, error) {
	if plan.parking {
		return true, p.flush(ctx, plan.queue, false)
	}

	tasks, err := p.readBodies(plan.delayed, p.newestFormat(), p.env.Admit.Limit.Quarter(parkBytes), p.queues[plan.queue].tooLarge)
	if err != nil || len(tasks) == 0 {
		return false, err
	}

	// Parking records wait for the store, so none begins while that has no majority.
	if _, _, err := p.query(ctx, postponed.Query{}); err != nil {
		return false, err
	}
	if err := p.submit(ctx, queuestate.Op{Kind: queuestate.Park, Queue: plan.queue, Items: itemsOf(tasks)}); err != nil {
		return false, err
	}
	return true, p.flush(ctx, plan.queue, true)
}

// flush stores the parking records of a queue. first says that no leader has tried that before. If
// they are then certainly not in the store, they become delayed again. Otherwise they stay parking
// until a write succeeds: a record that is both delayed and stored would be delivered twice.
func (p *parker) flush(ctx context.Context, queue queuestate.Token, first bool) error {
	var (
		tasks  []queuestate.Task
		shelf  queuestate.Shelf
		parks  uint64
		format queuestate.Format
	)
	p.view(func(st *queuestate.State) {
		if q, err := st.Queue(queue); err == nil {
			tasks = q.Parking()
			shelf = q.Shelf
			parks = st.Parks
			format = st.Format
		}
	})
	if len(tasks) == 0 {
		return nil
	}

	all := itemsOf(tasks)
	absent := first
	tasks, err := p.readBodies(tasks, format, parkBytes, map[storage.Offset]bool{})
	if err == nil && len(tasks) > 0 {
		if err = p.propose(ctx, postponed.Put(p.leader.Partition().Index, parks, shelf, tasks)); err == nil {
			return p.submit(ctx, queuestate.Op{Kind: queuestate.Parked, Queue: queue, Items: itemsOf(tasks)})
		}
		absent = first && raftlog.OutcomeOf(err) != raftlog.OutcomeUnknown
	}

	if absent || err == nil { // without an error, all are too large for any leader to have stored them
		err = errors.Join(err, p.submit(ctx, queuestate.Op{Kind: queuestate.Unpark, Queue: queue, Items: all}))
	}
	return err
}

func itemsOf(tasks []queuestate.Task) []queuestate.Item {
	items := make([]queuestate.Item, len(tasks))
	for i, t := range tasks {
		items[i].Offset = t.Offset
	}
	return items
}

// readBodies returns a batch of the first tasks, with bodies for a state in a format. The batch is closed after
// maxBytes. It adds to tooLarge those that it leaves out for their size.
func (p *parker) readBodies(
	tasks []queuestate.Task, format queuestate.Format, maxBytes int, tooLarge map[storage.Offset]bool,
) (batch []queuestate.Task, err error) {
	var read *chunk
	var appended []int64 // of the records in read
	size := 0
	for i := 0; i < len(tasks) && size < maxBytes; i++ {
		t := tasks[i]
		var b body
		if t.Body != "" {
			b = decodeBody(t.Body)
		} else {
			if read.record(t.Offset) == nil {
				appended = appended[:0]
				if read, err = p.readChunkAndTimes(t.Offset, parkBytes, &appended); err != nil {
					return nil, err
				}
			}
			if len(read.record(t.Offset)) > queuestate.MaxBody {
				tooLarge[t.Offset] = true
				continue
			}
			b = body{record: read.record(t.Offset), appended: appended[t.Offset-read.base]}
		}

		if format >= queuestate.V4 {
			b.cause = cmp.Or(t.Cause, b.cause)
			t.Body = b.encode()
		} else {
			t.Body = string(b.record)
		}
		batch = append(batch, t)
		size += len(t.Body)
	}
	return batch, nil
}

// resume takes back the tasks that are due and fit.
func (p *parker) resume(ctx context.Context, plan parkPlan) (bool, error) {
	query := plan.query
	if query.Shelf.ID == 0 {
		return false, nil
	}

	query.Bytes = p.env.Admit.Limit.Half(query.Bytes) // the tasks return in one command
	tasks, next, err := p.query(ctx, query)
	if err != nil {
		return false, err
	}

	p.queues[plan.queue].blocked = len(tasks) == 0 && next != 0 && next <= query.Now
	if len(tasks) == 0 && next == query.Shelf.Next {
		return false, nil
	}

	_, end, _ := p.leader.Bounds() // an end of 0 parks nothing
	p.pins.noteCopies(tasks, end)
	return true, p.submit(ctx, queuestate.Op{
		Kind:  queuestate.Resume,
		Queue: plan.queue,
		Shelf: query.Shelf.ID,
		Tasks: tasks,
		Wait:  next,
	})
}

// query returns the results of postponed.ReadResponse.
func (p *parker) query(ctx context.Context, q postponed.Query) ([]queuestate.Task, queuestate.Millis, error) {
	if err := p.open(ctx); err != nil {
		return nil, 0, err
	}
	q.Partition = p.leader.Partition().Index
	response, err := p.store.Query(ctx, stores.Read{Request: q.Encode()})
	if err != nil {
		return nil, 0, err
	}
	return postponed.ReadResponse(response)
}

// trimStore removes the tasks that were no longer needed postponed.TrimDelay ago. It returns
// when to call it again, or 0 if the partition has never parked a record.
func (p *parker) trimStore(ctx context.Context) (_ time.Duration, err error) {
	if wait := time.Until(p.trimAt); wait > 0 {
		return wait, nil
	}

	// The command is that of the previous call. A backup reads the queues before the store, which must still have their
	// tasks then.
	if !bytes.Equal(p.trim, p.trimmed) {
		if err = p.propose(ctx, p.trim); err == nil {
			p.trimmed = p.trim
		}
	}

	p.view(func(st *queuestate.State) {
		if st.Parks != 0 {
			p.trim = postponed.Trim(p.leader.Partition().Index, st)
		}
	})
	if p.trim == nil {
		return 0, nil
	}
	p.trimAt = time.Now().Add(postponed.TrimDelay)
	return postponed.TrimDelay, err
}

func (p *parker) propose(ctx context.Context, command []byte) error {
	if err := p.open(ctx); err != nil {
		return err
	}
	ctx, cancel := clock.CancelAfter(ctx, p.env.CallTimeout)
	defer cancel()
	_, err := p.store.Propose(ctx, command)
	return err
}

// open finds or creates the store, which has as many replicas as the topic.
func (p *parker) open(ctx context.Context) error {
	if p.store != nil {
		return nil
	}

	const defaultReplicas = 3
	t, err := p.env.Meta.TopicByIncarnation(p.leader.Partition().Incarnation)
	if err != nil {
		return err
	}
	replicas := t.Config.Replicas
	if replicas == defaultReplicas || t.MinReplicas != 0 {
		replicas = 0 // which also suits a cluster that has lost members
	}

	name := postponed.TopicOf(t.Incarnation)
	if p.store, err = p.stores.Load().Open(ctx, reserved.Postponed, strings.TrimPrefix(name, reserved.PostponedPrefix), replicas); err != nil {
		return err
	}
	if store, err := p.env.Meta.Topic(name); err == nil {
		_ = p.env.Meta.CopyReplicas(ctx, store.Incarnation, t.Incarnation) // the store repeats it
	}
	return nil
}
