package producer

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"time"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/record"
)

// An identity is the producer ID and epoch under which a queue numbers its batches, from 0. The
// zero value is no identity.
type identity struct {
	id    record.ProducerID
	epoch record.ProducerEpoch
	used  bool     // it cannot be used again in this partition
	token [16]byte // random; distinguishes the producer from others of its name
}

// identifyLocked reports whether the queue has a usable producer ID and epoch. If not, the queue
// resumes sending when it gets one.
func (q *queue) identifyLocked() bool {
	if q.p.cfg.Anonymous || q.queueKind != plainQueue || (q.mu.identity.id != 0 && !q.mu.identity.used) {
		return true
	}
	if q.mu.awaitingID {
		return false
	}
	known, ok := q.p.identityFor(q)
	if !ok {
		q.mu.awaitingID = true
		return false
	}

	q.mu.identity = known
	return true
}

// identityFor returns the producer's ID and epoch unless q's partition has already used them.
// Otherwise it requests new ones for q.
func (p *Producer) identityFor(q *queue) (identity, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	last := q.mu.identity
	known := p.mu.identity
	if known.id != 0 && (known.id != last.id || known.epoch != last.epoch) {
		return known, true
	}
	p.mu.awaitingID = append(p.mu.awaitingID, q)
	p.requestIdentityLocked()
	return identity{}, false
}

// requestIdentityLocked starts a request for a producer ID and epoch, unless one is running.
func (p *Producer) requestIdentityLocked() {
	if !p.mu.identifying && !p.mu.closed {
		p.mu.identifying = true
		p.running.Go(p.identify)
	}
}

// identify obtains a producer ID and epoch from the metadata for all waiting queues.
//
// A named producer that needs a new epoch sends the one it holds, so that it cannot fence a
// newer producer that has taken over the name. The request is idempotent.
func (p *Producer) identify() {
	var b backoff.Request
	p.mu.Lock()
	if p.mu.identity.token == [16]byte{} {
		_, _ = rand.Read(p.mu.identity.token[:]) // never fails: the runtime ends the process instead
	}
	last := p.mu.identity
	p.mu.Unlock()

	if !p.awaitTurn() {
		return
	}
	defer func() { <-p.name.turn }()

	for p.lifetime.Err() == nil {
		next, err := p.allocate(last)
		if err == nil {
			p.identified(next)
			return
		}

		var fenced *metastore.ProducerFencedError
		if errors.As(err, &fenced) {
			err = &record.FencedError{Producer: last.id, Epoch: last.epoch, Current: record.ProducerEpoch(fenced.Epoch)}
		}
		if permit.IsDenial(err) && p.cfg.Name == "" { // the right may return, and a store cannot replace its producer
			p.failAwaitingID(err)
			return
		}
		if errors.Is(err, raftlog.ErrRefused) {
			p.fence(err)
			return
		}

		p.expireWaiting(err)
		b.Wait(p.lifetime, nil)
	}
}

// awaitTurn waits until no other local producer of p's name is requesting an epoch, and acquires
// p.name.turn. It reports false if the producer is closed first.
func (p *Producer) awaitTurn() bool {
	ticker := time.NewTicker(backoff.MaxRequest)
	defer ticker.Stop()
	for {
		select {
		case p.name.turn <- struct{}{}:
			return true
		case <-ticker.C:
			p.expireWaiting(errors.New("another producer of this name is waiting for an epoch"))
		case <-p.lifetime.Done():
			return false
		}
	}
}

// expireWaiting reports err to the queues that wait for a producer ID.
func (p *Producer) expireWaiting(err error) {
	p.mu.Lock()
	queues := append([]*queue(nil), p.mu.awaitingID...)
	p.mu.Unlock()
	for _, q := range queues {
		q.waitingFor(err)
	}
}

// failAwaitingID ends the request for a producer ID, and fails the queues that wait for it. The next
// call opens a new queue, which makes a new request.
func (p *Producer) failAwaitingID(err error) {
	p.mu.Lock()
	p.mu.identifying = false
	queues := p.mu.awaitingID
	p.mu.awaitingID = nil
	p.mu.Unlock()

	for _, q := range queues {
		q.fail(err)
	}
}

func (p *Producer) identified(now identity) {
	p.mu.Lock()
	p.mu.identity = now
	p.mu.identifying = false
	p.claimed.Broadcast()
	queues := p.mu.awaitingID
	p.mu.awaitingID = nil
	p.mu.Unlock()
	for _, q := range queues {
		q.mu.Lock()
		q.mu.identity = now
		q.mu.awaitingID = false
		q.unlock(q.pumpLocked(nil))
	}
}

// waitingFor records why there is no producer ID yet, and fails calls that have timed out.
func (q *queue) waitingFor(err error) {
	q.mu.Lock()
	q.mu.last = raftlog.Retry(fmt.Errorf("%w: %w", metastore.ErrUnavailable, wire.WithoutOutcome(err)))
	q.noteDiskFullLocked(err)
	q.unlock(q.expireLocked(nil))
}

// producerName orders the producers of one name on this node. They request
// epochs one at a time, and none does so after a younger one has received one.
type producerName struct {
	created int // producers so far; guarded by Pool.mu

	turn   chan struct{} // a lock, held while requesting an epoch; guards the rest
	holder int           // creation order of the last producer that received an epoch
	held   identity
}

// rankLocked places a new producer behind the open ones of its name.
func (pool *Pool) rankLocked(p *Producer) {
	p.name = &producerName{turn: make(chan struct{}, 1)}
	if p.cfg.Name != "" {
		for other := range pool.mu.producers {
			if other.cfg.Name == p.cfg.Name {
				p.name = other.name
				break
			}
		}
	}
	p.name.created++
	p.rank = p.name.created
}

// allocate makes one request for the producer ID and epoch that follow last. The caller holds
// p.name.turn.
func (p *Producer) allocate(last identity) (identity, error) {
	// A new epoch would fence the younger producer, which is to win.
	if p.name.holder > p.rank {
		return identity{}, &record.FencedError{Producer: p.name.held.id, Epoch: last.epoch, Current: p.name.held.epoch}
	}
	id, epoch, err := p.env.Meta.AllocateProducer(p.lifetime, metastore.ProducerRequest{
		Name:  p.cfg.Name,
		Token: last.token,
		Held:  uint32(last.epoch),
		Holds: last.id != 0,
	})
	if err != nil {
		return identity{}, err
	}
	p.name.holder = p.rank
	p.name.held = identity{id: record.ProducerID(id), epoch: record.ProducerEpoch(epoch), token: last.token}
	return p.name.held, nil
}

// Claim implements stele.Producer.Claim.
func (p *Producer) Claim(ctx context.Context) error {
	return request.Explain(ctx, p.claim(ctx), "claim producer name %q", p.cfg.Name)
}

func (p *Producer) claim(ctx context.Context) error {
	if err := p.refuses(ctx); err != nil || p.cfg.Name == "" {
		return err
	}

	for {
		changed := p.claimed.Wait() // before the state is read, so that no change is missed
		p.mu.Lock()
		held := p.mu.identity
		err := p.mu.failed
		if err == nil && held.id == 0 {
			p.requestIdentityLocked()
		}
		p.mu.Unlock()

		if err != nil {
			return err
		}
		if held.id != 0 {
			p.fenceOlder(held)
			return nil
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return raftlog.UnknownCause(ctx)
		case <-p.lifetime.Done():
			return raftlog.Unknown(ext.Ended(p.lifetime))
		}
	}
}

// fenceOlder fences the producers of p's name created before it on this node.
func (p *Producer) fenceOlder(held identity) {
	var older []*Producer
	p.pool.mu.RLock()
	for other := range p.pool.mu.producers {
		if other.name == p.name && other.rank < p.rank {
			older = append(older, other)
		}
	}
	p.pool.mu.RUnlock()

	for _, other := range older {
		other.mu.Lock()
		epoch := other.mu.identity.epoch
		other.mu.Unlock()
		other.fence(&record.FencedError{Producer: held.id, Epoch: epoch, Current: held.epoch})
	}
}
