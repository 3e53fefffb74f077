package producer

import (
	"context"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic/internal/forward"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/wire"
	"github.com/stelelog/stele/topic/record"
)

// FirstAttempt is how long a batch's first attempt elsewhere may take if no
// replica on this node tells of a change of leader; after each that was not
// answered the next may take twice as long, up to CallTimeout: a leader that is
// merely slow answers in the end.
const FirstAttempt = 2 * time.Second

// errLeaderChanged ends an attempt that the leader it was sent to may never
// answer.
var errLeaderChanged = errors.New("topic: the leader changed")

// sendRemote sends a batch to the leader's node.
func (l *queue) sendRemote(b *pendingBatch, to Target) {
	env := l.p.env
	patience := backoff.Nth(min(b.away, 10), FirstAttempt, env.CallTimeout)
	if !l.mu.serial {
		l.linkLocked(to.Node).send(attempt{lane: l, batch: b, data: b.data, term: to.Term, patience: patience})
		return
	}
	req := wire.EncodeProduce(l.Address, to.Term, b.data)
	op := l.operation(request.OpForward, b, to.Node)
	l.p.spawn(func() {
		env.Stats.Forwarded.Add(1)
		env.Stats.ForwardCalls.Add(1)
		values, end := env.Trace.Begin(b.values, op)
		response, err := l.callLeader(values, to, req, patience)
		var base storage.Offset
		if err == nil {
			base, err = request.DecodeWith(wire.DecodeProduced, response)
		}
		end(err)
		l.answeredBy(to.Node, b, base, err)
	})
}

// answeredBy takes in the result of an attempt at a remote node.
func (l *queue) answeredBy(node storage.NodeID, b *pendingBatch, base storage.Offset, err error) {
	if request.IsUnknown(err) {
		b.away++ // it is this attempt's alone until answered
	}
	l.p.env.Router.Observe(l.Address, l.place, node, err)
	l.answered(b, base, err)
}

// callLeader makes one attempt to have a batch appended elsewhere, with the
// values of a context and until the producer ends.
//
// One that is given up is of unknown outcome. With an identity the batch is
// sent again and appended once, so there is no reason to wait for a leader that
// has lost its place; without, the answer is waited for.
func (l *queue) callLeader(values context.Context, to Target, req []byte, patience time.Duration) ([]byte, error) {
	life := l.p.life
	if values != life {
		life = request.WithValues(life, values)
	}
	if l.p.cfg.Anonymous {
		return l.p.env.Router.Call(life, to.Node, wire.MethodProduce, req)
	}
	ctx, cancel := context.WithCancelCause(life)
	var watch sync.WaitGroup
	watch.Go(func() { l.watchLeader(ctx, cancel, to, patience) })
	response, err := l.p.env.Router.Call(ctx, to.Node, wire.MethodProduce, req)
	cancel(nil)
	watch.Wait()
	return response, err
}

// watchLeader gives an attempt up when the replica on this node has heard of
// another leader or term, or if there is none, after patience.
func (l *queue) watchLeader(ctx context.Context, giveUp context.CancelCauseFunc, to Target, patience time.Duration) {
	timer := l.p.env.Clock.NewTimer(patience)
	defer timer.Stop()
	for {
		var changed <-chan struct{}
		expired := timer.C()
		if r := l.p.env.Router.Informed(l.Address); r != nil {
			changed, expired = r.Changed.Wait(), nil
			if node, term := r.Leader(); node != to.Node || term != to.Term && to.Term != 0 {
				giveUp(errLeaderChanged)
				return
			}
		}
		select {
		case <-changed:
		case <-expired:
			giveUp(context.DeadlineExceeded)
			return
		case <-ctx.Done():
			return
		}
	}
}

// versionOfForward is the cluster version that forward requests need.
const versionOfForward = 4

// link combines a producer's batches for one remote node into forward requests.
// Its lock comes after a lane's and before the producer's.
type link struct {
	p    *Producer
	node storage.NodeID
	last atomic.Uint64 // id of the latest request, until it has a response

	mu struct {
		sync.Mutex
		due      []*queue  // to be pumped for the next request
		attempts []attempt // for the next request
		running  bool      // dispatch is forming requests
	}
}

// canForward reports whether all nodes understand forward requests.
func (p *Producer) canForward() bool {
	if !p.forwards.Load() && p.env.Meta.ClusterVersion() >= versionOfForward {
		p.forwards.Store(true)
	}
	return p.forwards.Load()
}

// linkLocked returns the producer's link to a node.
func (l *queue) linkLocked(node storage.NodeID) *link {
	if k := l.mu.link; k != nil && k.node == node {
		return k
	}
	p := l.p
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.links[node] == nil {
		p.mu.links[node] = &link{p: p, node: node}
	}
	l.mu.link = p.mu.links[node]
	return l.mu.link
}

// schedule has l pumped just before the next request is formed.
func (k *link) schedule(l *queue) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.due = append(k.mu.due, l)
	k.startLocked()
}

// send adds a batch to the next request.
func (k *link) send(a attempt) {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.mu.attempts = append(k.mu.attempts, a)
	k.startLocked()
}

func (k *link) startLocked() {
	if !k.mu.running && len(k.mu.due)+len(k.mu.attempts) > 0 {
		k.mu.running = k.p.spawn(k.dispatch)
	}
}

// dispatch sends everything that is ready, in as few requests as possible.
func (k *link) dispatch() {
	var last *exchange
	for attempts := k.gather(); len(attempts) > 0; {
		if last != nil {
			k.p.spawn(last.run)
		}
		n := requestLen(attempts)
		last, attempts = k.newExchange(attempts[:n]), attempts[n:]
	}
	k.mu.Lock()
	k.mu.running = false
	k.startLocked()
	k.mu.Unlock()
	if last != nil {
		last.run()
	}
}

// gather pumps the lanes that are due and takes the batches to send.
func (k *link) gather() []attempt {
	k.mu.Lock()
	due := k.mu.due
	k.mu.due = nil
	k.mu.attempts = slices.Grow(k.mu.attempts, len(due))
	k.mu.Unlock()
	for _, l := range due {
		if l.hasLargeBatch() {
			l.turn() // compresses in parallel
		} else {
			l.pump()
		}
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	attempts := k.mu.attempts
	k.mu.attempts = nil
	return attempts
}

// requestLen returns how many attempts from the front share a request, which grows
// no larger than a single batch may.
func requestLen(attempts []attempt) int {
	size := 0
	for i := range attempts {
		size += len(attempts[i].data) + forward.BatchOverhead
		if i > 0 && size > attempts[0].lane.limit || i == forward.MaxBatches {
			return i
		}
	}
	return len(attempts)
}

// watchInterval is how often an unanswered request checks for new leaders.
const watchInterval = 20 * time.Millisecond

// attempt is one transmission of a batch to a remote leader.
type attempt struct {
	lane     *queue
	batch    *pendingBatch
	data     []byte
	term     storage.Term
	patience time.Duration // see FirstAttempt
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
	id := request.Rand()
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
	p, env := x.link.p, x.link.p.env
	ctx := p.life
	r := forward.Request{ID: x.id, After: x.after, ReportSyncs: p.cfg.Acks == record.AcksLeader, Batches: make([]forward.Batch, len(x.attempts))}
	for i := range x.attempts {
		a := &x.attempts[i]
		r.Batches[i] = forward.Batch{Address: a.lane.Address, Term: a.term, Data: a.data}
		var values context.Context
		values, a.endTrace = env.Trace.Begin(a.batch.values, a.lane.operation(request.OpForward, a.batch, x.link.node))
		if i == 0 && env.Trace != nil {
			ctx = request.WithValues(p.life, values)
		}
	}
	env.Stats.Forwarded.Add(uint64(len(x.attempts)))
	ctx, x.cancel = context.WithCancelCause(ctx)
	if !p.cfg.Anonymous { // which cannot resend, and so waits for the response
		x.mu.Lock()
		x.began, x.timer = env.Clock.Now(), env.Clock.AfterFunc(watchInterval, x.watchSoon)
		x.mu.Unlock()
	}
	return ctx, r.Encode()
}

// call makes one call and passes its results to the lanes.
func (x *exchange) call(ctx context.Context, method string, request []byte) error {
	env := x.link.p.env
	env.Stats.ForwardCalls.Add(1)
	response, err := env.Router.Call(ctx, x.link.node, method, request)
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
	if _, err := request.DecodeResponse(data); err != nil {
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
	x.timer = x.link.p.env.Clock.AfterFunc(watchInterval, x.watchSoon)
}

// staleLocked returns why an attempt should be sent elsewhere, or nil.
func (x *exchange) staleLocked(a *attempt) error {
	if a.finished {
		return nil
	}
	env := x.link.p.env
	if r := env.Router.Informed(a.lane.Address); r != nil {
		if node, term := r.Leader(); node != x.link.node || term != a.term && a.term != 0 {
			return errLeaderChanged
		}
	} else if env.Clock.Now().Sub(x.began) >= a.patience {
		return context.DeadlineExceeded
	}
	return nil
}
