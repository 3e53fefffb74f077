package txn

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/notify"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/access"
	"github.com/stelelog/stele/topic/internal/deliver/outbox"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/machine/copystate"
	"github.com/stelelog/stele/topic/internal/machine/txnstate"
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
	// maxOffers bounds the offers in flight, and also the small commits that wait for room.
	maxOffers = 16
	// shareWait is how long transactions wait for the previous commit, so that they share the next.
	shareWait = 5 * time.Millisecond
)

// A pool runs transactions that have no name, consumer or order. From cluster version 7, the small
// ones that arrive during a commit are merged into the next, which is one log entry.
//
// Sharing must not make one transaction suffer for another:
//
//   - A shared commit is an offer, which does not wait for room. If it is refused, its members go on
//     alone. Each tries the other coordinators before it waits for room.
//   - A commit that is late holds back the next only for shareWait, which takes another coordinator.
//   - Wait names the partitions of its own transaction.
type pool struct {
	base     *Transactor // of its transactions; it has no session
	sessions sessions

	calls, running, offers, waits semaphore

	mu         sync.Mutex // also guards the member of each attempt
	queue      []*attempt
	collecting bool
}

// A member is the part of an attempt that only a pool uses.
type member struct {
	items []copystate.Item
	party *party // nil while it is queued
	sent  bool   // in a request that may commit it
	left  bool   // its caller no longer waits, so it is not sent again
}

// A party is the attempts that share a commit.
type party struct {
	members []*attempt
	present int             // members that have not left
	ctx     context.Context // ends when all have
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

// Internals is reserved for this module.
func (s *Service) Internals() access.Transactions[Tx] {
	return access.Transactions[Tx]{NewPool: s.newPool}
}

func (s *Service) newPool() access.Pool[Tx] {
	p := &pool{
		calls:    make(semaphore, maxCalls),
		running:  make(semaphore, maxRunning),
		offers:   make(semaphore, maxOffers),
		waits:    make(semaphore, maxOffers),
		sessions: sessions{service: s, homes: map[ext.Partition]*home{}},
	}
	p.base = &Transactor{service: s, life: s.env.Life, pool: p}
	return p
}

func (p *pool) Close() { p.sessions.close() }

func (p *pool) Transact(ctx context.Context, f func(context.Context, *Tx) error) error {
	if err := p.base.interrupted(ctx); err != nil {
		return err
	}
	if err := p.calls.acquire(ctx); err != nil {
		return err
	}
	defer p.calls.release()
	if err := p.running.acquire(ctx); err != nil {
		return err
	}
	tx := p.base.Begin()
	running := true
	defer func() {
		tx.Abort()
		if a := tx.attempt; a != nil && !notify.Closed(a.done) {
			p.leave(a, true)
		}
		if running {
			p.running.release()
		}
	}()
	if err := f(ctx, tx); err != nil {
		return err
	}
	if tx.checkOpen() == nil && p.shares(tx) {
		running = false
		p.running.release()
	}
	return tx.Commit(ctx)
}

func (p *pool) shares(tx *Tx) bool {
	return tx.output.Size() <= smallSize && p.base.service.env.Meta.ClusterVersion() >= since.SharedCommits
}

// spawn runs f in the background, or at once if the node is closed, which makes f fail.
func (p *pool) spawn(f func()) {
	if !p.base.service.host.Go(f) {
		f()
	}
}

// submit starts the attempt of tx.
func (p *pool) submit(tx *Tx, a *attempt) {
	if !p.shares(tx) {
		alone := p.alone(a)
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

// leave stops sending an attempt, and reports whether it is certain not to be committed. Unless
// forced, it does nothing if that is not certain.
func (p *pool) leave(a *attempt, force bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if a.sent && !force {
		return false
	}
	a.left = true
	if a.party == nil {
		p.queue = slices.DeleteFunc(p.queue, func(other *attempt) bool { return other == a })
		return true
	}
	a.party.present--
	if a.party.present == 0 {
		a.party.cancel()
	}
	return !a.sent
}

func (p *pool) newPartyLocked(members []*attempt) *party {
	g := &party{members: members}
	g.ctx, g.cancel = context.WithCancel(p.base.life)
	for _, a := range members {
		a.party = g
		if !a.left {
			g.present++
		}
	}
	if g.present == 0 {
		g.cancel()
	}
	return g
}

func (p *pool) alone(a *attempt) *party {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.newPartyLocked([]*attempt{a})
}

// next takes the members of the next commit from the queue. If there are none, collecting ends.
func (p *pool) next() *party {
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
	g := p.newPartyLocked(slices.Clone(p.queue[:n]))
	p.queue = slices.Delete(p.queue, 0, n)
	return g
}

// collect offers the queued transactions until there are none.
func (p *pool) collect() {
	for {
		p.offers <- struct{}{} // each is released when the node closes, at the latest
		g := p.next()
		if g == nil {
			p.offers.release()
			return
		}
		answered := make(chan struct{})
		p.spawn(func() {
			r := p.send(g, txnstate.OpOffer)
			p.offers.release()
			close(answered)
			p.conclude(g, r)
		})
		_ = clock.Sleep(p.base.life, p.base.service.env.Clock, shareWait, answered)
	}
}

// conclude finishes a party after its first offer.
func (p *pool) conclude(g *party, r result) {
	if r.mayHaveCommitted() {
		p.finish(g, r)
		return
	}
	if len(g.members) == 1 {
		p.finish(g, p.findRoom(g, r))
		return
	}
	g.cancel()
	for _, a := range g.members {
		alone := p.alone(a)
		p.spawn(func() { p.finish(alone, p.findRoom(alone, p.offer(alone))) })
	}
}

func (p *pool) offer(g *party) result {
	if err := p.offers.acquire(g.ctx); err != nil {
		return result{err: p.unsent(err)}
	}
	defer p.offers.release()
	return p.send(g, txnstate.OpOffer)
}

// findRoom returns r, the result of an offer, unless that found no room. It then makes the offer to
// the other coordinators, and at last waits for room at one.
func (p *pool) findRoom(g *party, r result) result {
	full := func() bool { return errors.Is(r.err, ErrBacklogFull) }
	for refusals := 1; full() && p.sessions.mayTryAnother(refusals); refusals++ {
		r = p.offer(g)
	}
	if !full() {
		return r
	}
	ctx, cancel := clock.WithTimeout(g.ctx, p.base.service.env.Clock, maxHold)
	defer cancel()
	if p.waits.acquire(ctx) != nil {
		return r
	}
	defer p.waits.release()
	return p.send(g, txnstate.OpCommit)
}

// send makes one request for the members that have not left.
func (p *pool) send(g *party, op txnstate.Op) (r result) {
	t, err := p.sessions.take(g.ctx)
	if err != nil {
		return result{err: p.unsent(err)}
	}
	defer func() { p.sessions.put(t, r.err) }()
	var targets []ext.Partition
	for _, a := range g.members {
		targets = append(targets, a.targets...)
	}
	if err := t.awaitReplicas(g.ctx, targets); err != nil {
		return result{err: p.unsent(err)}
	}
	present := p.setSent(g, true)
	if len(present) == 0 {
		return result{err: raftlog.Retry(context.Canceled)}
	}
	items, err := outbox.Combine(present)
	if err != nil {
		r.err = raftlog.Refused(err)
	} else {
		t.sequence++
		r = t.decide(g.ctx, txnstate.Request{
			Op:       op,
			Session:  t.session,
			Nonce:    t.nonce,
			Sequence: t.sequence,
			Items:    items,
		})
	}
	if !r.mayHaveCommitted() {
		p.setSent(g, false)
	}
	return r
}

// unsent returns the error of a commit that err prevented.
func (p *pool) unsent(err error) error {
	switch {
	case p.base.life.Err() != nil:
		return p.base.closed()
	case raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown:
		return raftlog.Retry(err)
	}
	return err
}

// setSent marks the members that have not left, and returns their items.
func (p *pool) setSent(g *party, sent bool) (items [][]copystate.Item) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, a := range g.members {
		if !a.left {
			a.sent = sent
			items = append(items, a.items)
		}
	}
	return items
}

// finish gives the result to the members that have not left.
func (p *pool) finish(g *party, r result) {
	g.cancel()
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, a := range g.members {
		if !a.left {
			a.items, a.party, a.sent = nil, nil, true // it can no longer be withdrawn
			a.shared = len(g.members) > 1
			a.settle(p.base.service, noInput{}, r)
			close(a.done)
		}
	}
}
