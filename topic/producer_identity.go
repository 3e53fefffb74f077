package topic

import (
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/topic/internal/wire"
)

// identity is who a producer is in one lane: its batches there are numbered
// from 0. The zero value is nobody yet.
type identity struct {
	id    ProducerID
	epoch ProducerEpoch
	used  bool     // up: another one is needed
	token [16]byte // tells the producer from others of its name; drawn once
}

// identifyLocked reports whether the lane may number batches; if not, it will
// be pumped when it may.
func (l *lane) identifyLocked() bool {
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
func (p *Producer) ask(l *lane) (identity, bool) {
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
			err = &FencedError{Producer: last.id, Epoch: last.epoch, Current: ProducerEpoch(fenced.Epoch)}
		}
		if errors.Is(err, raftlog.ErrRefused) {
			p.fence(err)
			return
		}
		p.expireAsking(err)
		b.Wait(p.life, p.m.cfg.Clock, nil)
	}
}

// awaitTurn acquires p.name.turn. It reports false if the producer is closed first.
func (p *Producer) awaitTurn() bool {
	ticker := p.m.cfg.Clock.NewTicker(backoff.MaxRequest)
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
	lanes := append([]*lane(nil), p.mu.asking...)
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
func (l *lane) waitingFor(err error) {
	l.mu.Lock()
	l.mu.last = raftlog.Retry(fmt.Errorf("%w: %w", metastore.ErrUnavailable, wire.WithoutOutcome(err)))
	l.noteDiskFullLocked(err)
	l.unlock(l.expireLocked(nil))
}
