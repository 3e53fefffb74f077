package queue

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
)

// stallTime is the age of a request after which new calls no longer wait behind it.
const stallTime = 250 * time.Millisecond

// gatherTime is the longest that a request waits for the calls of idle workers.
const gatherTime = 20 * time.Millisecond

var errStalled = errors.New("the partition is slow to answer")

// A call acknowledges records of one partition, leases others, or both.
type call struct {
	acks  []queuestate.Item // at most queuestate.MaxUnsettled
	limit int               // of records to lease; at most queuestate.MaxUnsettled
	// ahead asks for a pair of jobs instead of one; see ahead.go. limit is then 1.
	ahead bool
	// patient marks the acknowledgement of a worker that has nothing else to do. It may wait for the next lease.
	patient bool
	// cautious marks the call of a worker, which follows the cautions of its leases; see suspect.go.
	cautious bool

	done      chan struct{} // closed once reply is set
	abandoned bool
	reply
}

// A callBatch holds the calls that share a request, and their sums.
type callBatch struct {
	calls        []*call
	acks         []queuestate.Item
	limit, ahead int
}

type reply struct {
	verdicts []byte // by ack
	messages []Message
	more     bool // the partition had further records available
	err      error
}

// A callQueue has one request to a partition in flight. The calls that arrive
// meanwhile share the next. It holds at most one call per blocked caller.
type callQueue struct {
	waiting  []*call
	gathered chan struct{}  // while the next request waits for calls; closed to end that
	sent     time.Time      // monotonic; of the latest request
	asleep   sync.WaitGroup // callers that have a reply and have not run since
	receipts atomic.Uint64  // counts the signs that a response is crossing a slow link
}

func (cq *callQueue) noteProgress(p netaddr.Progress) {
	if p.Large && !p.Trickles() {
		cq.receipts.Add(1)
	}
}

// callQueues holds a callQueue for each partition that has a request in flight.
type callQueues struct {
	mu          sync.Mutex // also guards each callQueue and its calls
	byPartition map[uint32]*callQueue

	abandoned atomic.Int64  // calls whose callers have left, and whose leases may have yet to be released
	released  notify.Signal // abandoned has fallen
}

// exchange makes one attempt at c.
// The request outlives ctx, so that what it leases for a caller that has left is
// released at once. Unless patience is 0, the caller also leaves if the request has
// taken that long and another can be served.
func (q *Queue) exchange(ctx context.Context, p uint32, c *call, patience time.Duration) reply {
	c.done = make(chan struct{})
	cq := q.enqueue(p, c)
	if cq == nil {
		return reply{err: raftlog.Retry(ext.Ended(q.service.env.Life))}
	}
	if cause := q.await(ctx, cq, c, patience); cause != nil {
		if err := q.abandon(cq, c, cause); err != nil {
			return reply{err: err}
		}
	}

	cq.asleep.Done()
	return c.reply
}

// await waits for c's reply, or returns the reason to stop waiting.
func (q *Queue) await(ctx context.Context, cq *callQueue, c *call, patience time.Duration) error {
	var timer *time.Timer
	var late <-chan time.Time
	if patience > 0 {
		timer = time.NewTimer(patience)
		defer timer.Stop()
		late = timer.C
	}

	receipts := cq.receipts.Load()
	for stalled := false; ; {
		select {
		case <-c.done:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-late:
		}

		// Another partition's jobs would share the link with those that are arriving.
		if now := cq.receipts.Load(); now != receipts {
			receipts = now
			timer.Reset(patience)
			continue
		}

		if !stalled {
			stalled = true
			q.poller.doubt()
		}
		if q.hasRecords() {
			return errStalled
		}
		timer.Reset(stallTime)
	}
}

// enqueue returns the callQueue that will answer c, or nil if the node is closed.
func (q *Queue) enqueue(p uint32, c *call) *callQueue {
	now := time.Now()
	q.callQueues.mu.Lock()
	defer q.callQueues.mu.Unlock()

	cq := q.callQueues.byPartition[p]
	if cq == nil || now.Sub(cq.sent) > stallTime {
		cq = &callQueue{sent: now}
		if !q.service.host.Go(func() { q.drive(p, cq) }) {
			return nil
		}
		if q.callQueues.byPartition == nil {
			q.callQueues.byPartition = map[uint32]*callQueue{}
		}
		q.callQueues.byPartition[p] = cq
	}

	cq.waiting = append(cq.waiting, c)
	if cq.gathered != nil && !q.expectsCallLocked(p, cq) {
		close(cq.gathered)
		cq.gathered = nil
	}
	return cq
}

// expectsCallLocked reports whether the callQueue's next request should wait for another call.
func (q *Queue) expectsCallLocked(p uint32, cq *callQueue) bool {
	urgent := slices.ContainsFunc(cq.waiting, func(c *call) bool { return !c.patient })
	return len(cq.waiting) > 0 && q.poller.expectsCall(p, !urgent)
}

// gather waits for the calls of idle workers. They wake one after another, and the first would otherwise get
// a quorum write to itself. Likewise, a lease would wait behind a write that holds only an acknowledgement.
func (q *Queue) gather(p uint32, cq *callQueue) {
	busy := q.poller.busy.Wait()
	var gathered chan struct{}
	q.callQueues.mu.Lock()
	if q.expectsCallLocked(p, cq) {
		gathered = make(chan struct{})
	}
	cq.gathered = gathered
	q.callQueues.mu.Unlock()
	if gathered == nil {
		return
	}

	timer := time.NewTimer(gatherTime)
	defer timer.Stop()
	select {
	case <-gathered:
	case <-busy: // also when the workers stop or the node closes
	case <-timer.C:
	}
}

// abandon withdraws c and returns its error, or nil if c already has a reply.
func (q *Queue) abandon(cq *callQueue, c *call, cause error) error {
	q.callQueues.mu.Lock()
	defer q.callQueues.mu.Unlock()
	if notify.Closed(c.done) {
		return nil
	}

	// A call that was never sent has had no effect. One that is in flight may yet.
	if i := slices.Index(cq.waiting, c); i >= 0 {
		cq.waiting = slices.Delete(cq.waiting, i, i+1)
		return raftlog.Retry(cause)
	}
	c.abandoned = true
	q.callQueues.abandoned.Add(1)
	q.service.stop.AddHolders(1)
	return raftlog.Unknown(cause)
}

// awaitAbandoned waits, for at most patience, until the leases of abandoned calls are released.
func (q *Queue) awaitAbandoned() {
	env := &q.service.env
	ctx, cancel := clock.CancelAfter(env.Life, patience)
	defer cancel()

	clock.Loop(ctx, nil, func() clock.Wake {
		released := q.callQueues.released.Wait()
		if q.callQueues.abandoned.Load() == 0 {
			cancel()
		}
		return clock.Wake{On: released}
	})
}

// drive sends a callQueue's calls until none is waiting.
func (q *Queue) drive(p uint32, cq *callQueue) {
	for {
		q.gather(p, cq)
		b := q.dequeue(p, cq)
		if len(b.calls) == 0 {
			return
		}
		if spare, abandoned := q.answer(cq, b, q.send(p, cq, b)); abandoned > 0 {
			q.service.host.Go(func() {
				_ = q.settle(q.service.env.Life, queuestate.Release, 0, spare) // otherwise the leases expire
				q.service.stop.AddHolders(-abandoned)
				q.callQueues.abandoned.Add(-abandoned)
				q.callQueues.released.Broadcast()
			})
		}
		// Workers with short tasks call again as soon as they run. Without this wait
		// the first of them would get a request, and a quorum write, to itself.
		cq.asleep.Wait()
	}
}

// dequeue removes the calls that fit in one request. If there are none, it
// retires the callQueue.
func (q *Queue) dequeue(p uint32, cq *callQueue) (b callBatch) {
	q.callQueues.mu.Lock()
	defer q.callQueues.mu.Unlock()

	for _, c := range cq.waiting {
		if len(b.acks)+len(c.acks) > queuestate.MaxUnsettled {
			break
		}
		b.calls = append(b.calls, c)
		b.acks = append(b.acks, c.acks...)
		b.limit = min(b.limit+c.limit, queuestate.MaxUnsettled)
		if c.ahead {
			b.ahead++
		}
	}

	cq.waiting = slices.Delete(cq.waiting, 0, len(b.calls))
	cq.sent = time.Now()
	if len(b.calls) == 0 && q.callQueues.byPartition[p] == cq {
		delete(q.callQueues.byPartition, p)
	}
	return b
}

func (q *Queue) send(p uint32, cq *callQueue, b callBatch) (r reply) {
	op := queuestate.Op{Kind: queuestate.Ack, Queue: q.id, Items: b.acks, Wait: queuestate.Millis(b.ahead)}
	if len(b.acks) == 0 {
		op.Kind = queuestate.Lease
	}
	format := usualFormat
	if b.limit > 0 && !slices.ContainsFunc(b.calls, func(c *call) bool { return c.limit > 0 && !c.cautious }) {
		format = q.service.requestFormat(q.service.newestFormat())
	}
	request := newRequest(format, q.partition(p), arguments{limit: b.limit}, op)
	request.Once = true

	ctx := q.service.env.Life
	if b.limit > 0 {
		request.Bulk = &netaddr.Bulk{Flow: &q.deliveries}
		ctx = netaddr.OnProgress(ctx, cq.noteProgress)
	}

	var available int
	began := time.Now()
	response, err := q.service.host.Call(ctx, request)
	r.err = err
	if err == nil {
		r, available = decodeReply(format, request.To, response, len(b.acks), b.limit)
	}
	r.more = available > 0
	for i := range r.messages {
		termsOf(&r.messages[i]).Asked = began
	}
	q.identify(r.messages)
	if len(r.messages) > 0 {
		q.deliveries.NoteTime(len(response), began, time.Now())
	}

	if b.limit > 0 {
		q.poller.update(p, report{
			committed: r.err == nil,
			leased:    len(r.messages) > 0,
			took:      time.Since(began),
			available: available,
			err:       r.err,
		})
	}
	return r
}

// answer divides r among the calls, in order, and returns the messages that are left by abandoned calls.
func (q *Queue) answer(cq *callQueue, b callBatch, r reply) (spare []Message, abandoned int64) {
	now, ahead := splitAhead(r.messages, b.limit)

	q.callQueues.mu.Lock()
	defer q.callQueues.mu.Unlock()
	for _, c := range b.calls {
		c.more = r.more
		c.err = r.err
		if r.err == nil {
			c.verdicts = r.verdicts[:len(c.acks)]
			r.verdicts = r.verdicts[len(c.acks):]
		}

		if c.abandoned {
			abandoned++
			continue
		}

		n := min(c.limit, len(now))
		c.messages = now[:n:n]
		now = now[n:]
		if len(ahead) > 0 && c.takesAhead() {
			c.messages = append(c.messages, ahead[0])
			ahead = ahead[1:]
		}
		cq.asleep.Add(1)
		close(c.done)
	}
	return append(now, ahead...), abandoned
}
