package topic

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/forward"
	"github.com/stelelog/stele/topic/internal/wire"
)

// watchInterval is how often an unanswered request checks for new leaders.
const watchInterval = 20 * time.Millisecond

// attempt is one transmission of a batch to a remote leader.
type attempt struct {
	lane     *lane
	batch    *batch
	data     []byte
	term     storage.Term
	patience time.Duration // see firstAttempt
	endTrace func(error)
	finished bool // written under exchange.mu
}

// exchange is one forward request and the calls that collect its results.
type exchange struct {
	link      *link
	id, after uint64
	attempts  []attempt
	began     time.Time
	cancel    context.CancelCauseFunc

	mu      sync.Mutex
	open    int // attempts not finished
	timer   clock.Stopper
	suspect *attempt // was stale at the last check
}

func (k *link) newExchange(attempts []attempt) *exchange {
	id := systemRand()
	return &exchange{link: k, id: id, after: k.last.Swap(id), attempts: attempts, open: len(attempts)}
}

// run returns when every attempt is finished.
func (x *exchange) run() {
	ctx, request := x.begin()
	defer x.cancel(nil)
	err := x.call(ctx, forward.MethodForward, request)
	for err == nil && x.open > 0 {
		if err = x.call(ctx, forward.MethodCollect, forward.EncodeCollect(x.id)); err != nil {
			err = raftlog.Unknown(wire.WithoutOutcome(err)) // the batches have arrived
		}
	}
	for i := range x.attempts {
		x.finish(&x.attempts[i], 0, err)
	}
}

// begin starts the traces and the watch, and encodes the request.
func (x *exchange) begin() (context.Context, []byte) {
	p, m := x.link.p, x.link.p.m
	ctx := p.life
	r := forward.Request{ID: x.id, After: x.after, ReportSyncs: p.cfg.Acks == AcksLeader, Batches: make([]forward.Batch, len(x.attempts))}
	for i := range x.attempts {
		a := &x.attempts[i]
		r.Batches[i] = forward.Batch{Address: a.lane.address, Term: a.term, Data: a.data}
		var values context.Context
		values, a.endTrace = m.cfg.Trace.begin(a.batch.values, a.lane.operation(OpForward, a.batch, x.link.node))
		if i == 0 && m.cfg.Trace != nil {
			ctx = valued{p.life, values}
		}
	}
	m.stats.forwarded.Add(uint64(len(x.attempts)))
	ctx, x.cancel = context.WithCancelCause(ctx)
	if !p.cfg.Anonymous { // which cannot resend, and so waits for the response
		x.mu.Lock()
		x.began, x.timer = m.cfg.Clock.Now(), m.cfg.Clock.AfterFunc(watchInterval, x.watchSoon)
		x.mu.Unlock()
	}
	return ctx, r.Encode()
}

// call makes one call and passes its results to the lanes.
func (x *exchange) call(ctx context.Context, method string, request []byte) error {
	m := x.link.p.m
	m.stats.forwardCalls.Add(1)
	response, err := m.call(ctx, x.link.node, method, request, 0)
	x.link.last.CompareAndSwap(x.id, 0)
	if err != nil {
		return err
	}
	results, err := forward.DecodeResults(response, len(x.attempts))
	if err != nil {
		return err
	}
	for _, r := range results {
		switch a := &x.attempts[r.Index]; {
		case a.finished:
		case r.State == forward.Synced:
			a.lane.synced(a.batch)
		case r.State == forward.Committed:
			x.finish(a, r.Base, nil)
		default:
			x.finish(a, 0, decodeFailure(r.Error))
		}
	}
	return nil
}

// decodeFailure decodes the error of a failed batch. It never returns nil.
func decodeFailure(data []byte) error {
	if _, err := decodeResponse(data); err != nil {
		return err
	}
	return raftlog.Unknown(errors.New("topic: a forwarded batch failed without a reason"))
}

func (x *exchange) finish(a *attempt, base storage.Offset, err error) {
	if a.finished {
		return
	}
	x.mu.Lock()
	b := a.batch
	a.finished, a.batch, a.data = true, nil, nil
	if x.open--; x.open == 0 && x.timer != nil {
		x.timer.Stop()
	}
	x.mu.Unlock()
	a.endTrace(err)
	a.lane.answeredBy(x.link.node, b, base, err)
}

func (x *exchange) watchSoon() { x.link.p.spawn(x.watch) }

// watch cancels the exchange if an attempt is stale at two checks in a row. A live
// node reports a lost leadership sooner than that, without affecting other batches.
func (x *exchange) watch() {
	x.mu.Lock()
	defer x.mu.Unlock()
	if x.open == 0 {
		return
	}
	if x.suspect != nil {
		if cause := x.staleLocked(x.suspect); cause != nil {
			x.cancel(cause)
			return
		}
	}
	x.suspect = nil
	for i := 0; i < len(x.attempts) && x.suspect == nil; i++ {
		if a := &x.attempts[i]; x.staleLocked(a) != nil {
			x.suspect = a
		}
	}
	x.timer = x.link.p.m.cfg.Clock.AfterFunc(watchInterval, x.watchSoon)
}

// staleLocked returns why an attempt should be sent elsewhere, or nil.
func (x *exchange) staleLocked(a *attempt) error {
	if a.finished {
		return nil
	}
	m := x.link.p.m
	if r := m.informed(a.lane.address); r != nil {
		if node, term := r.Leader(); node != x.link.node || term != a.term && a.term != 0 {
			return errLeaderChanged
		}
	} else if m.cfg.Clock.Now().Sub(x.began) >= a.patience {
		return context.DeadlineExceeded
	}
	return nil
}
