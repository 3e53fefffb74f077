package queue

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/machine/queuestate"
)

// stallTime is the age of a request after which new calls no longer wait behind it.
const stallTime = 250 * time.Millisecond

var errStalled = errors.New("the partition is slow to answer")

// A call acknowledges records of one partition, leases others, or both.
type call struct {
	acks  []queuestate.Item // at most queuestate.MaxUnsettled
	limit int               // of records to lease; at most queuestate.MaxUnsettled

	done      chan struct{} // closed once reply is set
	abandoned bool
	reply
}

type reply struct {
	verdicts []byte // by ack
	messages []Message
	more     bool // the partition had further records available
	err      error
}

// A lane has one request to a partition in flight. The calls that arrive
// meanwhile share the next. It holds at most one call per blocked caller.
type lane struct {
	waiting []*call
	sent    time.Time      // monotonic; of the latest request
	asleep  sync.WaitGroup // callers that have a reply and have not run since
}

// lanes holds the busy lanes of a queue.
type lanes struct {
	mu          sync.Mutex // also guards the lanes and their calls
	byPartition map[uint32]*lane
}

// exchange makes one attempt to acknowledge acks and lease up to limit records.
// The request outlives ctx, so that what it leases for a caller that has left is
// released at once. Unless patience is 0, the caller also leaves if the request has
// taken that long and another can be served.
func (q *Queue) exchange(ctx context.Context, p uint32, acks []queuestate.Item, limit int, patience time.Duration) reply {
	c := &call{acks: acks, limit: limit, done: make(chan struct{})}
	l := q.enqueue(p, c)
	if l == nil {
		return reply{err: raftlog.Retry(ext.Ended(q.service.env.Life))}
	}
	if cause := q.await(ctx, c, patience); cause != nil {
		if err := q.abandon(l, c, cause); err != nil {
			return reply{err: err}
		}
	}
	l.asleep.Done()
	return c.reply
}

// await waits for c's reply, or returns the reason to stop waiting.
func (q *Queue) await(ctx context.Context, c *call, patience time.Duration) error {
	var timer clock.Timer
	var late <-chan time.Time
	if patience > 0 {
		timer = q.service.env.Clock.NewTimer(patience)
		defer timer.Stop()
		late = timer.C()
	}
	for stalled := false; ; stalled = true {
		select {
		case <-c.done:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-late:
		}
		if !stalled {
			q.poller.doubt()
		}
		if q.hasRecords() {
			return errStalled
		}
		timer.Reset(stallTime)
	}
}

// enqueue returns the lane that will answer c, or nil if the node is closed.
func (q *Queue) enqueue(p uint32, c *call) *lane {
	now := clock.System().Now()
	q.lanes.mu.Lock()
	defer q.lanes.mu.Unlock()
	l := q.lanes.byPartition[p]
	if l == nil || now.Sub(l.sent) > stallTime {
		l = &lane{sent: now}
		if !q.service.host.Go(func() { q.drive(p, l) }) {
			return nil
		}
		if q.lanes.byPartition == nil {
			q.lanes.byPartition = map[uint32]*lane{}
		}
		q.lanes.byPartition[p] = l
	}
	l.waiting = append(l.waiting, c)
	return l
}

// abandon withdraws c and returns its error, or nil if c already has a reply.
func (q *Queue) abandon(l *lane, c *call, cause error) error {
	q.lanes.mu.Lock()
	defer q.lanes.mu.Unlock()
	if notify.Closed(c.done) {
		return nil
	}
	if i := slices.Index(l.waiting, c); i >= 0 {
		l.waiting = slices.Delete(l.waiting, i, i+1)
		return raftlog.Retry(cause)
	}
	c.abandoned = true
	return raftlog.Unknown(cause)
}

// drive sends a lane's calls until none is waiting.
func (q *Queue) drive(p uint32, l *lane) {
	for {
		calls, acks, limit := q.dequeue(p, l)
		if len(calls) == 0 {
			return
		}
		if spare := q.answer(l, calls, q.send(p, acks, limit)); len(spare) > 0 {
			q.service.host.Go(func() { _ = q.settle(q.service.env.Life, queuestate.Release, 0, spare) }) // otherwise the leases expire
		}
		// Workers with short tasks call again as soon as they run. Without this wait
		// the first of them would get a request, and a quorum write, to itself.
		l.asleep.Wait()
	}
}

// dequeue removes the calls that fit in one request. If there are none, it
// retires the lane.
func (q *Queue) dequeue(p uint32, l *lane) (calls []*call, acks []queuestate.Item, limit int) {
	q.lanes.mu.Lock()
	defer q.lanes.mu.Unlock()
	for _, c := range l.waiting {
		if len(acks)+len(c.acks) > queuestate.MaxUnsettled {
			break
		}
		calls = append(calls, c)
		acks = append(acks, c.acks...)
		limit = min(limit+c.limit, queuestate.MaxUnsettled)
	}
	l.waiting = slices.Delete(l.waiting, 0, len(calls))
	l.sent = clock.System().Now()
	if len(calls) == 0 && q.lanes.byPartition[p] == l {
		delete(q.lanes.byPartition, p)
	}
	return calls, acks, limit
}

func (q *Queue) send(p uint32, acks []queuestate.Item, limit int) (r reply) {
	op := queuestate.Op{Kind: queuestate.Ack, Queue: q.id, Items: acks}
	if len(acks) == 0 {
		op.Kind = queuestate.Lease
	}
	format := q.service.format()
	request := newRequest(format, q.partition(p), limit, op)
	request.Once = true
	var available int
	response, err := q.service.host.Call(q.service.env.Life, request)
	r.err = err
	if err == nil {
		r, available = decodeReply(format, request.To, response, len(acks), limit)
	}
	r.more = available > 0
	if limit > 0 {
		q.poller.update(p, report{committed: r.err == nil, available: available, err: r.err})
	}
	return r
}

// answer divides r among calls, in order, and returns the messages that are left.
func (q *Queue) answer(l *lane, calls []*call, r reply) []Message {
	q.lanes.mu.Lock()
	defer q.lanes.mu.Unlock()
	for _, c := range calls {
		c.more = r.more
		c.err = r.err
		if r.err == nil {
			c.verdicts, r.verdicts = r.verdicts[:len(c.acks)], r.verdicts[len(c.acks):]
		}
		if !c.abandoned {
			n := min(c.limit, len(r.messages))
			c.messages, r.messages = r.messages[:n:n], r.messages[n:]
			l.asleep.Add(1)
			close(c.done)
		}
	}
	return r.messages
}
