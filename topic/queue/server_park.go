package queue

import (
	"bytes"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/reserved"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/machine/queuestate"
	"github.com/stelelog/stele/topic/internal/store/postponed"
	"github.com/stelelog/stele/topic/internal/store/stores"
	"github.com/stelelog/stele/topic/statehost"
)

const (
	// A queue parks the records that are over shortDelay from their time if it has
	// crowdedDelayed delayed ones. Otherwise it parks those that are over longDelay from
	// it, if they would keep finished records from being deleted.
	crowdedDelayed                   = queuestate.MaxUnsettled / 2
	shortDelay     queuestate.Millis = 100
	longDelay      queuestate.Millis = 60_000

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
func (s *Service) UseStores(host *statehost.Service) { s.stores.Store(host.Internals()) }

// A parker moves a partition's delayed records to the topic's store and back; see package
// lease. It takes one step at a time, so no task is stored behind one that it has read.
type parker struct {
	*server
	store  *stores.Handle // nil until it is needed, and after a failure
	warned time.Time      // monotonic

	// tooLarge has the delayed records that were found to exceed queuestate.MaxBody, by queue.
	tooLarge map[queuestate.Token]map[storage.Offset]bool

	trim, trimmed []byte    // the next command, and the last that succeeded
	trimAt        time.Time // monotonic
}

// A parkPlan is the work of one queue.
type parkPlan struct {
	queue   queuestate.Token
	parking bool
	delayed []queuestate.Task
	query   postponed.Query // zero if nothing can return
}

// needsParker reports, in constant time, whether planParking may find work.
func needsParker(st *queuestate.State, q *queuestate.Queue) bool {
	_, delayed, parking := q.Waiting()
	return delayed+parking > 0 || q.Shelf.Due(st.Now)
}

// planParking decides what to do for q. deletes says whether the topic deletes finished records.
func planParking(st *queuestate.State, q *queuestate.Queue, deletes bool) parkPlan {
	ready, delayed, parking := q.Waiting()
	plan, crowded := parkPlan{queue: q.ID, parking: parking > 0}, false
	if q.Shelf.Due(st.Now) {
		var tasks, bytes int
		if tasks, bytes, crowded = st.Capacity(q); ready <= maxReturned/2 && tasks > 0 {
			plan.query = postponed.Query{Shelf: q.Shelf, Now: st.Now, Tasks: min(tasks, maxReturned-ready), Bytes: bytes}
		}
	}
	switch {
	case crowded || delayed >= crowdedDelayed:
		plan.delayed = q.Delayed(st.Now + shortDelay)
	case deletes:
		plan.delayed = q.Delayed(st.Now + longDelay)
	}
	return plan
}

func (p *parker) run(ctx context.Context) {
	clock.Loop(ctx, p.env.Clock, nil, func() clock.Wake {
		woken := p.postponed.Wait()
		if p.stores.Load() == nil || p.commandFormat() < queuestate.V2 {
			return clock.Wake{On: woken}
		}
		worked, err := p.pass(ctx)
		untilTrim, trimErr := p.trimStore(ctx)
		switch err = errors.Join(err, trimErr); {
		case err != nil:
			if now := clock.System().Now(); ctx.Err() == nil && now.Sub(p.warned) >= parkWarn {
				p.warned = now
				p.log().Warn("cannot move postponed tasks to or from their store; retrying", zap.Error(err))
			}
			p.store = nil
			return clock.Wake{After: parkRetry}
		case worked:
			return clock.Wake{After: time.Nanosecond}
		}
		_ = clock.Sleep(ctx, p.env.Clock, parkIdle, nil) // the loop checks ctx
		return clock.Wake{On: woken, After: untilTrim}
	})
}

// pass takes a step for each queue that has work.
func (p *parker) pass(ctx context.Context) (worked bool, failed error) {
	t, err := p.env.Meta.TopicByIncarnation(p.leader.Partition().Incarnation)
	if err != nil || t.State != metastore.TopicActive {
		return false, err
	}
	var plans []parkPlan
	p.view(func(st *queuestate.State) {
		deletes := t.Config.Retention.Age > 0 || slices.ContainsFunc(st.Queues, func(q *queuestate.Queue) bool { return q.DeleteFinished })
		for _, q := range st.Queues {
			if needsParker(st, q) {
				plans = append(plans, planParking(st, q, deletes))
			}
		}
	})
	tooLarge := p.tooLarge
	p.tooLarge = map[queuestate.Token]map[storage.Offset]bool{}
	for _, plan := range plans {
		parked, parkErr := p.park(ctx, plan, tooLarge[plan.queue])
		resumed, err := p.resume(ctx, plan)
		if err = errors.Join(parkErr, err); !errors.Is(err, ErrNotFound) {
			worked, failed = worked || parked || resumed, errors.Join(failed, err)
		}
	}
	return worked, failed
}

// park copies a batch of delayed records to the store.
func (p *parker) park(ctx context.Context, plan parkPlan, tooLarge map[storage.Offset]bool) (bool, error) {
	still := map[storage.Offset]bool{}
	p.tooLarge[plan.queue] = still
	tasks := slices.DeleteFunc(plan.delayed, func(t queuestate.Task) bool {
		if tooLarge[t.Offset] {
			still[t.Offset] = true
		}
		return tooLarge[t.Offset]
	})
	if !plan.parking {
		tasks, err := p.readBodies(tasks, still)
		if err == nil && len(tasks) > 0 {
			if err = p.open(ctx); err == nil {
				err = p.submit(ctx, queuestate.Op{Kind: queuestate.Park, Queue: plan.queue, Items: itemsOf(tasks)})
			}
		}
		if err != nil || len(tasks) == 0 {
			return false, err
		}
	}
	return true, p.flush(ctx, plan.queue)
}

// flush stores the parking records of a queue. If that fails, they become delayed again, so
// that they do not depend on the store.
func (p *parker) flush(ctx context.Context, queue queuestate.Token) error {
	var (
		tasks []queuestate.Task
		shelf queuestate.Shelf
		parks uint64
	)
	p.view(func(st *queuestate.State) {
		if q, err := st.Queue(queue); err == nil {
			tasks, shelf, parks = q.Parking(), q.Shelf, st.Parks
		}
	})
	if len(tasks) == 0 {
		return nil
	}
	all := itemsOf(tasks)
	tasks, err := p.readBodies(tasks, map[storage.Offset]bool{})
	if err == nil {
		err = p.propose(ctx, postponed.Put(p.leader.Partition().Index, parks, shelf, tasks))
	}
	if err != nil || len(tasks) == 0 {
		return errors.Join(err, p.submit(ctx, queuestate.Op{Kind: queuestate.Unpark, Queue: queue, Items: all}))
	}
	return p.submit(ctx, queuestate.Op{Kind: queuestate.Parked, Queue: queue, Items: itemsOf(tasks)})
}

func itemsOf(tasks []queuestate.Task) []queuestate.Item {
	items := make([]queuestate.Item, len(tasks))
	for i, t := range tasks {
		items[i].Offset = t.Offset
	}
	return items
}

// readBodies returns a batch of the first tasks, with bodies. It adds to tooLarge those that
// it leaves out for their size.
func (p *parker) readBodies(tasks []queuestate.Task, tooLarge map[storage.Offset]bool) (batch []queuestate.Task, err error) {
	var read *chunk
	for i, size := 0, 0; i < len(tasks) && size < parkBytes; i++ {
		t := tasks[i]
		if t.Body == "" {
			if read.record(t.Offset) == nil {
				if read, err = p.readChunk(t.Offset, parkBytes); err != nil {
					return nil, err
				}
			}
			if len(read.record(t.Offset)) > queuestate.MaxBody {
				tooLarge[t.Offset] = true
				continue
			}
			t.Body = string(read.record(t.Offset))
		}
		batch, size = append(batch, t), size+len(t.Body)
	}
	return batch, nil
}

// resume takes back the tasks that are due and fit.
func (p *parker) resume(ctx context.Context, plan parkPlan) (bool, error) {
	query := plan.query
	if query.Shelf.ID == 0 {
		return false, nil
	}
	if err := p.open(ctx); err != nil {
		return false, err
	}
	query.Partition = p.leader.Partition().Index
	response, err := p.store.Query(ctx, stores.Read{Request: query.Encode()})
	if err != nil {
		return false, err
	}
	tasks, next, err := postponed.ReadResponse(response)
	if err != nil || len(tasks) == 0 && next == query.Shelf.Next {
		return false, err
	}
	return true, p.submit(ctx, queuestate.Op{Kind: queuestate.Resume, Queue: plan.queue, Shelf: query.Shelf.ID, Tasks: tasks, Wait: next})
}

// trimStore removes the tasks that were no longer needed postponed.TrimDelay ago. It returns
// when to call it again, or 0 if the partition has never parked a record.
func (p *parker) trimStore(ctx context.Context) (_ time.Duration, err error) {
	if wait := p.trimAt.Sub(clock.System().Now()); wait > 0 {
		return wait, nil
	}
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
	p.trimAt = clock.System().Now().Add(postponed.TrimDelay)
	return postponed.TrimDelay, err
}

func (p *parker) propose(ctx context.Context, command []byte) error {
	if err := p.open(ctx); err != nil {
		return err
	}
	ctx, cancel := clock.WithTimeout(ctx, p.env.Clock, p.env.CallTimeout)
	defer cancel()
	_, err := p.store.Propose(ctx, command)
	return err
}

// open finds or creates the store. It gets the default number of replicas, or the topic's
// if that has more.
func (p *parker) open(ctx context.Context) error {
	if p.store != nil {
		return nil
	}
	const defaultReplicas = 3
	t, err := p.env.Meta.TopicByIncarnation(p.leader.Partition().Incarnation)
	if err != nil {
		return err
	}
	var replicas uint32
	if t.Config.Replicas > defaultReplicas {
		replicas = t.Config.Replicas
	}
	name := strings.TrimPrefix(postponed.TopicOf(t.Incarnation), reserved.PostponedPrefix)
	p.store, err = p.stores.Load().Open(ctx, reserved.Postponed, name, replicas)
	return err
}
