package producer

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/ext"
	"github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/wire"
	"github.com/stelelog/stele/topic/record"
)

// identity is who a producer is in one lane: its batches there are numbered
// from 0. The zero value is nobody yet.
type identity struct {
	id    record.ProducerID
	epoch record.ProducerEpoch
	used  bool     // up: another one is needed
	token [16]byte // tells the producer from others of its name; drawn once
}

// identifyLocked reports whether the lane may number batches; if not, it will
// be pumped when it may.
func (l *queue) identifyLocked() bool {
	if l.p.cfg.Anonymous || l.mu.identity.id != 0 && !l.mu.identity.used {
		return true
	}
	if l.mu.asking {
		return false
	}
	known, ok := l.p.ask(l)
	if !ok {
		l.mu.asking = true
		return false
	}
	l.mu.identity = known
	return true
}

// ask returns the producer's identity if it is of use to the lane, or has the
// lane told later.
func (p *Producer) ask(l *queue) (identity, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	last, known := l.mu.identity, p.mu.identity
	if known.id != 0 && (known.id != last.id || known.epoch != last.epoch) {
		return known, true
	}
	p.mu.asking = append(p.mu.asking, l)
	p.requestIdentityLocked()
	return identity{}, false
}

// requestIdentityLocked starts identify unless it is running.
func (p *Producer) requestIdentityLocked() {
	if !p.mu.identifying && !p.mu.closed {
		p.mu.identifying = true
		p.running.Go(p.identify)
	}
}

// identify gets an identity from the metadata for all lanes that ask.
//
// A named producer that needs another epoch says which one it holds: if a newer
// producer has taken the name over, it gets none and must not fence that one.
// Asking again, after an answer that was lost, grants nothing twice.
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
	for p.life.Err() == nil {
		next, err := p.allocate(last)
		if err == nil {
			p.identified(next)
			return
		}
		var fenced *metastore.ProducerFencedError
		if errors.As(err, &fenced) {
			err = &record.FencedError{Producer: last.id, Epoch: last.epoch, Current: record.ProducerEpoch(fenced.Epoch)}
		}
		if errors.Is(err, raftlog.ErrRefused) {
			p.fence(err)
			return
		}
		p.expireAsking(err)
		b.Wait(p.life, p.env.Clock, nil)
	}
}

// awaitTurn acquires p.name.turn. It reports false if the producer is closed first.
func (p *Producer) awaitTurn() bool {
	ticker := p.env.Clock.NewTicker(backoff.MaxRequest)
	defer ticker.Stop()
	for {
		select {
		case p.name.turn <- struct{}{}:
			return true
		case <-ticker.C():
			p.expireAsking(errors.New("another producer of this name is waiting for an epoch"))
		case <-p.life.Done():
			return false
		}
	}
}

// expireAsking reports err to the lanes that wait for an identity.
func (p *Producer) expireAsking(err error) {
	p.mu.Lock()
	lanes := append([]*queue(nil), p.mu.asking...)
	p.mu.Unlock()
	for _, l := range lanes {
		l.waitingFor(err)
	}
}

func (p *Producer) identified(now identity) {
	p.mu.Lock()
	p.mu.identity, p.mu.identifying = now, false
	p.claimed.Broadcast()
	lanes := p.mu.asking
	p.mu.asking = nil
	p.mu.Unlock()
	for _, l := range lanes {
		l.mu.Lock()
		l.mu.identity, l.mu.asking = now, false
		l.unlock(l.pumpLocked(nil))
	}
}

// waitingFor ends calls that have waited too long for an identity.
func (l *queue) waitingFor(err error) {
	l.mu.Lock()
	l.mu.last = raftlog.Retry(fmt.Errorf("%w: %w", metastore.ErrUnavailable, wire.WithoutOutcome(err)))
	l.noteDiskFullLocked(err)
	l.unlock(l.expireLocked(nil))
}

// producerName orders the producers of one name on this node. They request
// epochs one at a time, and none does so after a younger one has received one.
type producerName struct {
	created int // producers so far; guarded by Pool.mu

	turn   chan struct{} // a lock, held while requesting an epoch; guards the rest
	holder int           // rank of the last producer that received one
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

// allocate makes one request for the identity that follows last. The caller
// holds p.name.turn.
func (p *Producer) allocate(last identity) (identity, error) {
	if p.name.holder > p.rank {
		return identity{}, &record.FencedError{Producer: p.name.held.id, Epoch: last.epoch, Current: p.name.held.epoch}
	}
	id, epoch, err := p.env.Meta.AllocateProducer(p.life, metastore.ProducerRequest{
		Name: p.cfg.Name, Token: last.token, Held: uint32(last.epoch), Holds: last.id != 0,
	})
	if err != nil {
		return identity{}, err
	}
	p.name.holder, p.name.held = p.rank, identity{id: record.ProducerID(id), epoch: record.ProducerEpoch(epoch), token: last.token}
	return p.name.held, nil
}

// Claim implements topic.Producer.Claim.
func (p *Producer) Claim(ctx context.Context) error {
	return request.Explain(ctx, p.claim(ctx), "claim producer name %q", p.cfg.Name)
}

func (p *Producer) claim(ctx context.Context) error {
	if err := p.refuses(ctx); err != nil || p.cfg.Name == "" {
		return err
	}
	for {
		changed := p.claimed.Wait()
		p.mu.Lock()
		held, err := p.mu.identity, p.mu.failed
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
		case <-p.life.Done():
			return raftlog.Unknown(ext.Ended(p.life))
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
