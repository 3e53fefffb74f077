package queue

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/feature/queue/job"
	"github.com/stelelog/stele/internal/feature/queue/queuestate"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/internal/network/quiet"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/raftlog"
)

// A node leases from one partition until it has asked for turnRecords or turnTime
// has passed, so that its workers share requests. Then the next partition has a turn. Each change costs
// the workers a quorum write, so up to turnCredit of the time that they wait for requests does not count.
// For the same reason, a turn has at least turnRounds records for each worker.
const (
	turnRecords = 512
	turnRounds  = 16
	turnTime    = 50 * time.Millisecond
	turnCredit  = 200 * time.Millisecond
)

// anyPartition lets pick choose freely.
const anyPartition = -1

// A poller tracks which partitions have records available. It leases nothing
// itself, so a busy node never holds back work from an idle one.
type poller struct {
	// wake holds a token for one waiting Receive, which passes it on if there is more
	// to do. A record therefore does not wake every idle worker.
	wake chan struct{}
	idle atomic.Int64  // callers that wait for wake
	busy notify.Signal // idle has fallen to 0

	workers atomic.Int64 // calls of Queue.run

	mu      sync.Mutex
	sources []source      // by partition
	next    int           // the partition after the one that has the turn
	left    int           // records in this turn
	ends    time.Time     // of this turn; monotonic
	credit  time.Duration // by which ends may still move
}

type source struct {
	available int // estimate
	watched   bool
	err       error         // of the last request
	pause     time.Duration // before the next watch
	doubted   bool          // it must commit something before a worker is sent there

	leasing chan struct{} // closed by the next report, if pick has sent a worker there
	leased  [2]time.Time  // monotonic; of the last two responses with records, the older first
}

func (s source) usable() bool { return s.available > 0 && !s.doubted }

// A report is what a request has shown about a partition.
type report struct {
	watch     bool
	committed bool
	leased    bool
	took      time.Duration
	available int
	err       error
}

// Receive implements stele.Queue.Receive.
func (q *Queue) Receive(ctx context.Context, limit int) (_ []Message, err error) {
	defer q.annotate(&err, "receive from")
	return q.receive(ctx, call{limit: limit}, nil, nil)
}

// ReceiveWithin implements stele.Queue.ReceiveWithin.
func (q *Queue) ReceiveWithin(ctx context.Context, limit int, wait time.Duration) (messages []Message, err error) {
	defer q.annotate(&err, "receive from")
	if err := job.CheckWait("wait", max(wait, 0), 0); err != nil {
		return nil, err
	}

	timer := time.NewTimer(wait)
	defer timer.Stop()
	if messages, err = q.receive(ctx, call{limit: limit}, timer.C, nil); len(messages) > 0 || err != nil {
		return messages, err
	}
	if err := q.service.stop.Reason(); err != nil || q.closedGate() != nil {
		return nil, err
	}

	// The wait may have ended before a watch could report the records that are there.
	var failed error
	for p, found := range q.survey(ctx) {
		r := reply{more: found.available > 0, err: found.err}
		for r.more && len(r.messages) == 0 { // the first records may be canceled, or another queue's
			r = q.exchange(ctx, uint32(p), &call{limit: limit}, patience)
		}
		switch {
		case len(r.messages) > 0 || refused(r.err):
			return r.messages, r.err
		case r.err != nil && failed == nil:
			failed = raftlog.Retry(fmt.Errorf("partition %d: %w", p, r.err))
		}
	}
	return nil, failed
}

// survey asks each partition how many records it has available, with a Lease of none.
func (q *Queue) survey(ctx context.Context) []report {
	ctx, cancel := clock.CancelAfter(ctx, patience)
	defer cancel()
	format := usualFormat
	reports := make([]report, q.service.knownPartitions(q.home))
	_ = eachPartition(len(reports), func(p uint32) error {
		response, err := q.service.callIn(ctx, format, q.partition(p), queuestate.Op{Kind: queuestate.Lease, Queue: q.id})
		reports[p].err = err
		if err == nil {
			_, reports[p].available, reports[p].err = decodeMessages(format, q.partition(p), response)
		}
		return nil
	})
	return reports
}

// receive is Receive with copies of a call, but returns nothing once timeout has a value. h is nil unless the
// caller is a worker.
func (q *Queue) receive(ctx context.Context, lease call, timeout <-chan time.Time, h *holder) ([]Message, error) {
	if lease.limit < 1 || lease.limit > queuestate.MaxUnsettled {
		return nil, invalid.Field("limit", lease.limit, "1 to 4096")
	}

	for wait := patience; ; {
		if err := q.service.check(ctx); err != nil {
			nudge(q.poller.wake)
			return nil, q.poller.explain(err)
		}

		if opened := q.closedGate(); opened != nil {
			h.set(false)
			if !q.awaitChannel(ctx, opened, timeout) {
				return nil, nil
			}
			continue
		}

		h.set(true)
		if q.service.stop.Reason() != nil {
			h.set(false)
			if !q.awaitResume(ctx, timeout) {
				return nil, nil
			}
			continue
		}

		if p, ok := q.pick(lease.limit, anyPartition); ok {
			attempt := lease
			r := q.exchange(ctx, p, &attempt, wait+q.deliveries.Delay(time.Now()))
			if len(r.messages) > 0 || refused(r.err) {
				return r.messages, r.err
			}
			if errors.Is(r.err, errStalled) {
				wait = min(2*wait, time.Hour) // all partitions may be slow
			}
			select {
			case <-timeout:
				return nil, nil
			default:
				continue
			}
		}

		lease.ahead = false // there is no backlog, and the jobs that come next may be of another kind
		h.set(false)
		if !q.awaitWake(ctx, timeout) {
			return nil, nil
		}
	}
}

// awaitWake waits as an idle worker. It returns false once timeout has a value.
func (q *Queue) awaitWake(ctx context.Context, timeout <-chan time.Time) bool {
	q.addIdle(1)
	defer q.addIdle(-1)

	// A client's polls may be held for a minute, which is too long to wait for the next scan of new partitions.
	var topicChanged <-chan struct{}
	if q.service.host.Quiet().IsLight() {
		topicChanged = q.service.env.Meta.WatchTopic(q.home.Incarnation)
		if q.hasUnscannedPartitions() {
			return true
		}
	}

	select {
	case <-timeout:
		return false
	case <-q.poller.wake:
	case <-topicChanged:
	case <-ctx.Done():
	case <-q.service.env.Life.Done():
	}
	return true
}

func (q *Queue) hasUnscannedPartitions() bool {
	q.poller.mu.Lock()
	defer q.poller.mu.Unlock()
	return len(q.poller.sources) < q.service.knownPartitions(q.home)
}

func (q *Queue) addIdle(n int) {
	q.service.env.Sender.Demand.Add(q.topic, n)
	if q.poller.idle.Add(int64(n)) == 0 {
		q.poller.busy.Broadcast()
	}
}

// pick returns the partition whose turn it is among those that have records, and
// watches the others. Unless only is anyPartition, it fails if that is another one.
func (q *Queue) pick(limit, only int) (partition uint32, ok bool) {
	pl := &q.poller
	now := time.Now()
	pl.mu.Lock()
	defer pl.mu.Unlock()

	p := pl.next - 1
	over := pl.left <= 0 || !now.Before(pl.ends) || !pl.sources[p].usable()
	if over {
		p = q.scan()
	}
	if p < 0 || (only != anyPartition && only != p) {
		return 0, false
	}

	if over {
		pl.next = p + 1
		pl.left = max(turnRecords, turnRounds*int(pl.workers.Load()))
		pl.ends = now.Add(turnTime)
		pl.credit = turnCredit
	}

	pl.left -= limit
	pl.sources[p].available -= limit
	if pl.sources[p].leasing == nil {
		pl.sources[p].leasing = make(chan struct{})
	}

	// Pass the wake-up on while there are records for another worker.
	if pl.sources[p].usable() || slices.ContainsFunc(pl.sources, source.usable) {
		nudge(pl.wake)
	}
	return uint32(p), true
}

// hasRecords reports whether pick would succeed.
func (q *Queue) hasRecords() bool {
	q.poller.mu.Lock()
	defer q.poller.mu.Unlock()
	return q.scan() >= 0
}

// scan returns the next partition that has records, or -1, and watches those that
// have none. The caller holds the poller's lock.
func (q *Queue) scan() int {
	pl := &q.poller
	first := -1
	for n := q.service.knownPartitions(q.home); len(pl.sources) < n; {
		pl.sources = append(pl.sources, source{})
	}
	for i := range pl.sources {
		p := (pl.next + i) % len(pl.sources)
		switch s := &pl.sources[p]; {
		case s.usable() && first < 0:
			first = p
		case !s.usable() && !s.watched:
			known := *s
			s.watched = q.service.host.Go(func() { q.watch(uint32(p), known) })
		}
	}
	return first
}

// watch makes one long poll of a partition. If it is doubted and has records, watch
// then has it commit an empty acknowledgement.
func (q *Queue) watch(p uint32, known source) {
	env := &q.service.env
	if known.pause > 0 {
		_ = clock.Sleep(env.Life, known.pause, nil) // the call reports a closed node
	}
	if known.leasing != nil {
		// Until the lease is committed, each watch would report its records again and wake more workers.
		_ = clock.Sleep(env.Life, turnTime, known.leasing)
	}

	var origin arguments
	polling := quiet.LongPoll(env.Life)
	wait := pollTime
	switch {
	case q.service.leads(q.partition(p)):
		origin.local = true
	case q.service.host.Quiet().Depth() == quiet.Light && known.err == nil: // after a failure, the poll may go to any replica
		origin.held = true
		polling = quiet.Hold(env.Life)
		wait = quiet.HoldFor
	}

	request := newRequest(usualFormat, q.partition(p), origin, queuestate.Op{Kind: kindWatch, Queue: q.id})
	request.Once = true
	request.Timeout = wait + min(env.CallTimeout, pollTime)
	response, err := q.service.host.Call(polling, request)
	r := report{watch: true, available: int(newDecoder(response).UvarintMax(queuestate.MaxUnsettled)), err: err}
	if known.doubted && r.available > 0 {
		request = newRequest(usualFormat, q.partition(p), arguments{}, queuestate.Op{Kind: queuestate.Ack, Queue: q.id})
		request.Once = true
		// It must wait for the link as a lease would. Otherwise a worker would drop a lease that is merely queued.
		request.Bulk = &netaddr.Bulk{Flow: &q.deliveries}
		_, r.err = q.service.host.Call(env.Life, request)
		r.committed = r.err == nil
	}
	q.poller.update(p, r)
}

func (pl *poller) update(p uint32, r report) {
	defer nudge(pl.wake)
	pl.mu.Lock()
	defer pl.mu.Unlock()

	if int(p) == pl.next-1 {
		credit := min(r.took, pl.credit)
		pl.credit -= credit
		pl.ends = pl.ends.Add(credit)
	}

	s := &pl.sources[p]
	if s.leasing != nil {
		close(s.leasing)
		s.leasing = nil
	}
	if r.leased {
		s.leased = [2]time.Time{s.leased[1], time.Now()}
	}

	s.available = r.available
	s.watched = s.watched && !r.watch
	s.doubted = (s.doubted && !r.committed) || (!r.watch && unknown(r.err))
	switch {
	case refused(r.err):
		// Each Receive is to get the error from its own request.
		s.available = 1
		s.doubted = false
	case r.err != nil:
		s.err = r.err
		s.pause = backoff.Next(s.pause, 10*time.Millisecond, backoff.MaxRequest)
	case !r.watch || r.available == 0: // a watch does not show that records can be read
		s.err = nil
		s.pause = 0
	}
}

// expectsCall reports whether an idle worker is about to lease from a partition. If patient is set, it is
// enough that records have been arriving there in quick succession.
func (pl *poller) expectsCall(p uint32, patient bool) bool {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	if pl.idle.Load() == 0 || int(p) >= len(pl.sources) {
		return false
	}

	s := &pl.sources[p]
	return s.usable() || (patient && time.Since(s.leased[0]) < 2*gatherTime)
}

// doubt is called when a request has stalled. Partitions tend to fail together, so
// all are probed at once instead of costing a worker its patience one after another.
func (pl *poller) doubt() {
	defer nudge(pl.wake)
	pl.mu.Lock()
	defer pl.mu.Unlock()
	for p := range pl.sources {
		pl.sources[p].doubted = true
	}
}

// explain adds the text of a partition's last failure to err.
func (pl *poller) explain(err error) error {
	pl.mu.Lock()
	defer pl.mu.Unlock()
	for p, s := range pl.sources {
		if s.err != nil {
			return fmt.Errorf("%w (partition %d: %v)", err, p, s.err)
		}
	}
	return err
}
