package topic

import (
	"context"

	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
)

// producerName orders the producers of one name on this node. They request
// epochs one at a time, and none does so after a younger one has received one.
type producerName struct {
	created int // producers so far; guarded by Manager.mu

	turn   chan struct{} // a lock, held while requesting an epoch; guards the rest
	holder int           // rank of the last producer that received one
	held   identity
}

// rankLocked places a new producer behind the open ones of its name.
func (m *Manager) rankLocked(p *Producer) {
	p.name = &producerName{turn: make(chan struct{}, 1)}
	if p.cfg.Name != "" {
		for other := range m.mu.producers {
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
		return identity{}, &FencedError{Producer: p.name.held.id, Epoch: last.epoch, Current: p.name.held.epoch}
	}
	id, epoch, err := p.m.cfg.Meta.AllocateProducer(p.life, metastore.ProducerRequest{
		Name: p.cfg.Name, Token: last.token, Held: uint32(last.epoch), Holds: last.id != 0,
	})
	if err != nil {
		return identity{}, err
	}
	p.name.holder, p.name.held = p.rank, identity{id: ProducerID(id), epoch: ProducerEpoch(epoch), token: last.token}
	return p.name.held, nil
}

// Claim takes over the producer's name now instead of at its first write, and
// returns once that is durable on a quorum. Use it to fix the order of producers
// on different nodes: the last to claim a name wins.
//
// Older producers of the name on this node are fenced before Claim returns. One
// on another node is fenced when it writes to a partition that this producer has
// written to. A producer claims its name only once, so a repeated Claim neither
// takes it back nor confirms that it is still held. Without a Name, Claim does
// nothing.
//
// It returns a *FencedError if the producer is known to have been replaced, or
// ErrClosed. If ctx ends while it waits, the outcome is unknown: the claim
// continues until it succeeds or the producer is closed.
func (p *Producer) Claim(ctx context.Context) error {
	return explain(ctx, p.claim(ctx), "claim producer name %q", p.cfg.Name)
}

func (p *Producer) claim(ctx context.Context) error {
	if err := p.refuses(ctx, nil); err != nil || p.cfg.Name == "" {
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
			return raftlog.Unknown(ErrClosed)
		}
	}
}

// fenceOlder fences the producers of p's name created before it on this node.
func (p *Producer) fenceOlder(held identity) {
	var older []*Producer
	p.m.mu.RLock()
	for other := range p.m.mu.producers {
		if other.name == p.name && other.rank < p.rank {
			older = append(older, other)
		}
	}
	p.m.mu.RUnlock()
	for _, other := range older {
		other.mu.Lock()
		epoch := other.mu.identity.epoch
		other.mu.Unlock()
		other.fence(&FencedError{Producer: held.id, Epoch: epoch, Current: held.epoch})
	}
}
