package service

import (
	"context"
	"errors"
	"sync"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/raftlog"
)

// maxTransactors bounds the transactions that a service runs at a time.
const maxTransactors = 32

// Transact calls f with a new transaction, and commits it if f returns nil. It returns the error of
// f or of [stele.Tx.Commit]. Unless the outcome of the latter is Unknown, nothing was committed. f
// is called again if its transactor turns out to have expired.
//
// Up to 32 calls run at a time, and further ones wait. Transactions of successive calls may reach
// a partition in either order, unless the first is followed by [stele.Tx.Wait].
func (s *Service) Transact(ctx context.Context, f func(context.Context, *stele.Tx) error) error {
	pool := &s.transactors
	select {
	case pool.slots <- struct{}{}:
		defer func() { <-pool.slots }()
	case <-ctx.Done():
		return raftlog.Retry(ctx.Err())
	}
	if t := pool.take(); t != nil {
		if err := pool.run(ctx, t, f); !errors.Is(err, stele.ErrTransactorFenced) || stele.OutcomeOf(err) != stele.OutcomeRefused {
			return err
		}
	}
	t, err := s.Node.NewTransactor(ctx, stele.TransactorConfig{})
	if err != nil && stele.OutcomeOf(err) == stele.OutcomeUnknown {
		return raftlog.Retry(err) // the transaction has not begun
	} else if err != nil {
		return err
	}
	return pool.run(ctx, t, f)
}

// transactors holds the idle transactors of a service.
type transactors struct {
	slots chan struct{}

	mu     sync.Mutex
	idle   []*stele.Transactor
	closed bool
}

func (p *transactors) take() (t *stele.Transactor) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if n := len(p.idle); n > 0 {
		t, p.idle = p.idle[n-1], p.idle[:n-1]
	}
	return t
}

// run runs one transaction. It keeps t for the next, unless the commit failed: t's coordinator may
// be unavailable, and another transactor may get another.
func (p *transactors) run(ctx context.Context, t *stele.Transactor, f func(context.Context, *stele.Tx) error) (err error) {
	tx, keep := t.Begin(), true
	defer func() {
		tx.Abort()
		p.mu.Lock()
		defer p.mu.Unlock()
		if keep && !p.closed {
			p.idle = append(p.idle, t)
		} else {
			discard(t)
		}
	}()
	if err := f(ctx, tx); err != nil {
		return err
	}
	err = tx.Commit(ctx)
	keep = err == nil
	return err
}

func (p *transactors) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, t := range p.idle {
		discard(t)
	}
	p.idle, p.closed = nil, true
}

// discard closes t without waiting for a commit in progress, whose outcome stays unknown.
func discard(t *stele.Transactor) {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	_ = t.Close(ctx)
}
