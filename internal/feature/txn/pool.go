package txn

import (
	"context"
	"errors"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/machine/copystate"
	"github.com/stelelog/stele/internal/engine/overload"
	"github.com/stelelog/stele/internal/feature/deliver/outbox"
	"github.com/stelelog/stele/internal/feature/txn/txnstate"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

const (
	// maxRunning bounds a pool's functions in progress and its commits of large transactions, and
	// maxCalls these together with the small transactions that await their commit.
	maxRunning = 32
	maxCalls   = 1024
	// smallSize is the size up to which a transaction shares a commit.
	smallSize = 16 << 10
	// These bound the transactions of one commit, and their bytes.
	maxMembers    = 128
	maxSharedSize = 256 << 10
	// maxTries bounds the non-blocking commits in flight, and also the small commits that wait for backlog space.
	maxTries = 16
)

// A Pool runs transactions that have no name or consumer. The small ones that arrive during
// a commit are merged into the next, which is one log entry.
//
// A non-blocking commit (txnstate.OpOffer) is refused if the coordinator's backlog is full, whereas
// txnstate.OpCommit waits for space. Three rules keep one transaction from delaying or failing another:
//
//   - A shared commit is non-blocking. If it is refused, its transactions are retried separately.
//     Each tries the other coordinators before it waits for backlog space.
//   - A slow commit delays the next only for a shareWait. The next then uses another coordinator.
//   - If the delivery of a shared commit is slow, each transaction waits only for its own partitions.
//
// It is safe for concurrent use.
type Pool struct {
	base      *Transactor // of its transactions; it has no session
	sessions  sessions
	shareWait shareWait
	limiter   *overload.Limiter

	calls   semaphore // calls of Transact
	running semaphore // functions in progress, and commits that are not shared
	tries   semaphore // non-blocking commits in flight
	waits   semaphore // small commits that wait for backlog space

	mu         sync.Mutex // also guards the member of each attempt
	queue      []*attempt
	collecting bool
}

// A member is the part of an attempt that only a pool uses.
type member struct {
	items     []copystate.Item
	batch     *commitBatch // nil while it is queued
	sent      bool         // in a request that may commit it
	withdrawn bool         // its caller no longer waits, so it is not sent again

	metFullBacklog *atomic.Bool // that of its Tx
}

// A commitBatch holds the attempts that are committed by one request.
type commitBatch struct {
	members []*attempt
	waiting int             // members that are not withdrawn
	ctx     context.Context // ends when all members are withdrawn
	cancel  context.CancelFunc
}

type semaphore chan struct{}

func (s semaphore) acquire(ctx context.Context) error {
	select {
	case s <- struct{}{}:
		return nil
	case <-ctx.Done():
		return raftlog.Retry(ctx.Err())
	}
}

func (s semaphore) release() { <-s }

// NewPool returns a pool, which opens its sessions when it needs them.
func (s *Service) NewPool() *Pool {
	p := &Pool{
		limiter:  s.host.Overload().NewCommitLimiter(s.env.Life, "the commit of transactions"),
		calls:    make(semaphore, maxCalls),
		running:  make(semaphore, maxRunning),
		tries:    make(semaphore, maxTries),
		waits:    make(semaphore, maxTries),
		sessions: sessions{service: s, homes: map[ext.Partition]*home{}},
	}
	p.base = &Transactor{service: s, lifetime: s.env.Life, pool: p}
	return p
}

// Close closes the idle sessions. Later calls of Transact keep none.
func (p *Pool) Close() { p.sessions.close() }

// Transact implements service.Service.Transact.
func (p *Pool) Transact(ctx context.Context, f func(context.Context, *Tx) error) error {
	if err := p.base.interrupted(ctx); err != nil {
		return err
	}

	tx := p.base.Begin()
	if err := p.runAdmitted(ctx, tx, f); err != nil {
		return err
	}

	// This holds none of the pool's slots, or the callers of one unavailable topic would take them all.
	tx.awaitDelivery(ctx)
	return nil
}

// runAdmitted calls run once the limiter allows it.
func (p *Pool) runAdmitted(ctx context.Context, tx *Tx, f func(context.Context, *Tx) error) error {
	ticket, err := p.limiter.Admit(ctx)
	if err != nil {
		return err
	}

	committed := false
	var inF time.Duration
	stuck := false // f itself has used up the call's time, which says nothing about the load
	defer func() { // f may panic
		switch {
		case committed:
			ticket.SucceededAfter(inF)
		case stuck:
			ticket.Stuck()
		case ctx.Err() != nil && !tx.metFullBacklog.Load():
			ticket.Done(ctx.Err())
		default: // an unavailable topic must not make the transactions of other topics wait
			ticket.Discard()
		}
	}()

	admitted := time.Now()
	err = p.run(ctx, tx, func(ctx context.Context, tx *Tx) error {
		called := time.Now()
		err := f(ctx, tx)
		inF = time.Since(called)

		// Under overload, time also runs out in f, but most of it has gone into the wait for a slot.
		stuck = ctx.Err() != nil && inF > called.Sub(admitted)
		return err
	})
	committed = err == nil
	return err
}

// run calls f and commits tx, within the pool's bounds.
func (p *Pool) run(ctx context.Context, tx *Tx, f func(context.Context, *Tx) error) error {
	if err := p.calls.acquire(ctx); err != nil {
		return err
	}
	defer p.calls.release()

	if err := p.running.acquire(ctx); err != nil {
		return err
	}

	running := true
	defer func() {
		tx.Abort()
		if a := tx.attempt; a != nil && !notify.Closed(a.done) {
			p.withdraw(a, true)
		}
		if running {
			p.running.release()
		}
	}()

	if err := f(ctx, tx); err != nil {
		return err
	}

	// A small transaction frees its slot before it commits, so that more than maxRunning can share a commit.
	if tx.checkOpen() == nil && p.shares(tx) {
		running = false
		p.running.release()
	}
	return tx.commitDurably(ctx)
}

func (p *Pool) shares(tx *Tx) bool {
	return tx.output.Size() <= smallSize
}

// spawn runs f in the background, or at once if the node is closed, which makes f fail.
func (p *Pool) spawn(f func()) {
	if !p.base.service.host.Go(f) {
		f()
	}
}

// submit starts the attempt of tx.
func (p *Pool) submit(tx *Tx, a *attempt) {
	a.metFullBacklog = &tx.metFullBacklog
	if !p.shares(tx) {
		alone := p.batchOfOne(a)
		p.spawn(func() { p.finish(alone, p.send(alone, txnstate.OpCommit)) })
		return
	}

	p.mu.Lock()
	p.queue = append(p.queue, a)
	idle := !p.collecting
	p.collecting = true
	p.mu.Unlock()

	if idle {
		p.spawn(p.collect)
	}
}

// withdraw stops sending an attempt, and reports whether it is certain not to be committed. If the
// attempt may have been committed, withdraw does nothing unless force is set.
func (p *Pool) withdraw(a *attempt, force bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if a.sent && !force {
		return false
	}

	a.withdrawn = true
	if a.batch == nil {
		p.queue = slices.DeleteFunc(p.queue, func(other *attempt) bool { return other == a })
		return true
	}

	a.batch.waiting--
	if a.batch.waiting == 0 {
		a.batch.cancel()
	}
	return !a.sent
}

func (p *Pool) newBatchLocked(members []*attempt) *commitBatch {
	b := &commitBatch{members: members}
	b.ctx, b.cancel = context.WithCancel(p.base.lifetime)
	for _, a := range members {
		a.batch = b
		if !a.withdrawn {
			b.waiting++
		}
	}

	if b.waiting == 0 {
		b.cancel()
	}
	return b
}

func (p *Pool) batchOfOne(a *attempt) *commitBatch {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.newBatchLocked([]*attempt{a})
}

// next takes the members of the next commit from the queue. If there are none, collecting ends.
func (p *Pool) next() *commitBatch {
	p.mu.Lock()
	defer p.mu.Unlock()

	n := 0
	for size := 0; n < min(len(p.queue), maxMembers) && size < maxSharedSize; n++ {
		size += txnstate.Size(p.queue[n].items...)
	}
	if n == 0 {
		p.collecting = false
		return nil
	}

	b := p.newBatchLocked(slices.Clone(p.queue[:n]))
	p.queue = slices.Delete(p.queue, 0, n)
	return b
}

// collect sends the queued transactions in batches until the queue is empty.
func (p *Pool) collect() {
	for {
		p.tries <- struct{}{} // each is released when the node closes, at the latest
		b := p.next()
		if b == nil {
			p.tries.release()
			return
		}

		answered := make(chan struct{})
		p.spawn(func() { p.commitFirst(b, answered) })
		_ = clock.Sleep(p.base.lifetime, p.shareWait.limit(), answered)
	}
}

// commitFirst makes the first non-blocking commit of a batch, and closes answered when the next batch may leave.
func (p *Pool) commitFirst(b *commitBatch, answered chan<- struct{}) {
	began := time.Now()
	r := p.send(b, txnstate.OpOffer)
	p.tries.release()
	if !r.mayHaveCommitted() {
		close(answered)
		p.retry(b, r)
		return
	}

	// The callers return when the records have arrived. A commit that left before that would miss
	// their next transactions, and the callers would stay divided among ever more, smaller commits.
	if shared := p.finish(b, r); shared != nil && p.queued() < maxMembers {
		<-shared.done
		p.yieldToCallers()
	}

	p.shareWait.observe(time.Since(began))
	close(answered)
}

// yieldToCallers lets the callers that are ready to run queue their next transactions, until a commit is full.
func (p *Pool) yieldToCallers() {
	for before := -1; ; {
		queued := p.queued()
		if queued == before || queued >= maxMembers {
			return
		}
		before = queued

		// The scheduler resumes a goroutine that yields after a few dozen others, which need not be callers.
		runtime.Gosched()
		runtime.Gosched()
	}
}

func (p *Pool) queued() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.queue)
}

// retry finishes a batch whose first non-blocking commit has failed with r.
func (p *Pool) retry(b *commitBatch, r result) {
	if len(b.members) == 1 {
		p.finish(b, p.retryIfFull(b, r))
		return
	}

	// Nothing was committed. One transaction may have caused the refusal, so each is retried separately.
	b.cancel()
	for _, a := range b.members {
		alone := p.batchOfOne(a)
		p.spawn(func() { p.finish(alone, p.retryIfFull(alone, p.tryCommit(alone))) })
	}
}

// tryCommit sends a non-blocking commit.
func (p *Pool) tryCommit(b *commitBatch) result {
	if err := p.tries.acquire(b.ctx); err != nil {
		return result{err: p.unsent(err)}
	}
	defer p.tries.release()
	return p.send(b, txnstate.OpOffer)
}

// retryIfFull returns r, the result of a non-blocking commit, unless the backlog was full. In that case
// it tries the other coordinators, and finally waits for backlog space at one.
func (p *Pool) retryIfFull(b *commitBatch, r result) result {
	full := func() bool { return errors.Is(r.err, ErrBacklogFull) }
	b.members[0].metFullBacklog.Store(full())

	for refusals := 1; full() && p.sessions.mayTryAnother(refusals); refusals++ {
		r = p.tryCommit(b)
	}
	if !full() {
		return r
	}

	ctx, cancel := clock.CancelAfter(b.ctx, maxHold)
	defer cancel()
	if p.waits.acquire(ctx) != nil {
		return r
	}
	defer p.waits.release()
	return p.send(b, txnstate.OpCommit)
}

// send makes one request for the members that are not withdrawn.
func (p *Pool) send(b *commitBatch, op txnstate.Op) (r result) {
	var targets []ext.Partition
	for _, a := range b.members {
		targets = append(targets, a.targets...)
	}
	if err := p.base.service.router.Confirm(b.ctx, targets, nil); err != nil {
		return result{err: p.unsent(err)}
	}

	t, err := p.sessions.take(b.ctx)
	if err != nil {
		return result{err: p.unsent(err)}
	}
	defer func() { p.sessions.put(t, r.err) }()

	if err := t.awaitReplicas(b.ctx, targets); err != nil {
		return result{err: p.unsent(err)}
	}

	outputs := p.setSent(b, true)
	if len(outputs) == 0 {
		return result{err: raftlog.Retry(context.Canceled)}
	}

	items, err := outbox.Combine(outputs)
	if err != nil {
		r.err = raftlog.Refused(err)
	} else {
		t.sequence++
		r = t.decide(b.ctx, txnstate.Request{
			Op:       op,
			Session:  t.session,
			Nonce:    t.nonce,
			Sequence: t.sequence,
			Items:    items,
		})
	}

	if !r.mayHaveCommitted() {
		p.setSent(b, false)
	}
	return r
}

// unsent returns the error of a commit that err prevented.
func (p *Pool) unsent(err error) error {
	switch {
	case p.base.lifetime.Err() != nil:
		return p.base.closed()
	case raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown:
		return raftlog.Retry(err)
	}
	return err
}

// setSent marks the members that are not withdrawn, and returns their items.
func (p *Pool) setSent(b *commitBatch, sent bool) (items [][]copystate.Item) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, a := range b.members {
		if !a.withdrawn {
			a.sent = sent
			items = append(items, a.items)
		}
	}
	return items
}

// seemsAvailable reports whether a commit has succeeded, or only load explains why its callers gave up. A commit
// ends with its last caller, so a late response is never seen, and only the metadata shows an outage.
func (p *Pool) seemsAvailable(r result) bool {
	_, full := errors.AsType[*raftlog.DiskFullError](r.err)
	if full || !errors.Is(r.err, context.Canceled) {
		return r.err == nil
	}

	meta := p.base.service.env.Meta
	leader, _ := meta.Leader()
	return leader != 0 && !slices.ContainsFunc(meta.Members(), func(m metastore.Member) bool { return m.Liveness.Down() })
}

// finish gives the result to the members that are not withdrawn. It returns the wait for their
// delivery, or nil if the commit has failed.
func (p *Pool) finish(b *commitBatch, r result) (shared *sharedWait) {
	b.cancel()
	if p.seemsAvailable(r) {
		p.limiter.NoteAvailable()
	}

	if r.err == nil {
		shared = p.startSharedWait(r)
	}

	p.mu.Lock()
	defer p.mu.Unlock()
	for _, a := range b.members {
		if !a.withdrawn {
			a.items = nil
			a.batch = nil
			a.sent = true // it can no longer be withdrawn
			a.shared = shared
			a.settle(p.base.service, noInput{}, r)
			close(a.done)
		}
	}
	return shared
}
