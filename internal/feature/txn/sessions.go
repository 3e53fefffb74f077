package txn

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/ext"
	"github.com/stelelog/stele/internal/feature/txn/txnstate"
	"github.com/stelelog/stele/raftlog"
)

const (
	// maxIdle bounds a pool's idle sessions at one coordinator.
	maxIdle = 2
	// openTime is how long a coordinator has to open a session before the next is tried. It doubles
	// with each, up to the timeout of a call.
	openTime = time.Second
	// shunTime is how long a coordinator is the last choice after it failed or had no room.
	shunTime = time.Second
)

// sessions lends transactors to the commits of a pool. Successive commits get the same coordinator,
// one that this node leads if there is any, so that they share deliveries and need no call to
// another node. Concurrent ones get different coordinators, so that an unavailable one holds up
// only one commit.
type sessions struct {
	service *Service

	mu     sync.Mutex
	homes  map[ext.Partition]*home
	all    []ext.Partition // the coordinators, from a random one
	closed bool
}

// A home is what a pool has at one coordinator.
type home struct {
	idle    []*Transactor
	busy    int
	shunned time.Time // until
}

// take returns a transactor, which must be passed to put.
func (s *sessions) take(ctx context.Context) (*Transactor, error) {
	env := &s.service.env
	for patience := openTime; ; patience = min(2*patience, max(env.CallTimeout, openTime)) {
		if err := s.list(ctx); err != nil {
			return nil, fmt.Errorf("find the coordinators: %w", err)
		}

		at, t := s.choose()
		if t != nil {
			return t, nil
		}

		t = &Transactor{service: s.service, home: at}
		attempt, cancel := clock.CancelAfter(ctx, patience)
		err := t.open(attempt, txnstate.Request{Op: txnstate.OpOpen, Nonce: env.Rand()})
		late := attempt.Err() != nil && ctx.Err() == nil
		cancel()
		if err == nil {
			return t, nil
		}

		s.release(at, nil, raftlog.Unknown(err))
		if !late {
			return nil, err
		}
	}
}

// list finds the coordinators, and creates them if there are none.
func (s *sessions) list(ctx context.Context) error {
	first, _, err := s.service.groups.Home(ctx, nil, "any")
	if err != nil {
		return err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	if s.homes[first] != nil {
		return nil
	}

	t, err := s.service.env.Meta.TopicByIncarnation(first.Incarnation)
	if err != nil {
		return err
	}
	n := uint64(len(t.Partitions))
	s.all = nil
	start := s.service.env.Rand() % n
	for i := range n {
		at := ext.Partition{Incarnation: t.Incarnation, Index: uint32((start + i) % n)}
		s.all = append(s.all, at)
		if s.homes[at] == nil {
			s.homes[at] = new(home)
		}
	}
	return nil
}

// choose counts a commit at the best coordinator, and returns an idle session there, or nil.
func (s *sessions) choose() (best ext.Partition, t *Transactor) {
	s.mu.Lock()
	defer s.mu.Unlock()

	at := time.Now()
	least := -1
	for i := 0; i < len(s.all) && least != 0; i++ {
		h := s.homes[s.all[i]]
		// Rank by recent failure, then by commits in flight, and then by whether the leader is remote.
		cost := 2 * h.busy
		if !s.service.leads(s.all[i]) {
			cost++
		}
		if at.Before(h.shunned) {
			cost += 2 * maxCalls
		}
		if least < 0 || cost < least {
			best = s.all[i]
			least = cost
		}
	}

	h := s.homes[best]
	h.busy++
	if n := len(h.idle); n > 0 {
		t = h.idle[n-1]
		h.idle = h.idle[:n-1]
	}
	return best, t
}

// mayTryAnother reports whether a commit that some coordinators have refused has another to try.
func (s *sessions) mayTryAnother(refusals int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	at := time.Now()
	return refusals < len(s.all) && slices.ContainsFunc(s.all, func(p ext.Partition) bool { return !at.Before(s.homes[p].shunned) })
}

// put takes back a transactor, with the error of its commit.
func (s *sessions) put(t *Transactor, err error) { s.release(t.home, t, err) }

// release ends a use of a coordinator. t may be nil.
func (s *sessions) release(at ext.Partition, t *Transactor, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	h := s.homes[at]
	h.busy--

	failed := err != nil && raftlog.OutcomeOf(err) == raftlog.OutcomeUnknown
	if failed || errors.Is(err, ErrBacklogFull) {
		h.shunned = time.Now().Add(shunTime)
	}
	if i := slices.Index(s.all, at); failed && i >= 0 { // the others come first from now on
		s.all = append(slices.Delete(s.all, i, i+1), at)
	}

	switch {
	case t == nil:
	case failed || s.closed || len(h.idle) >= maxIdle:
		t.end()
	default:
		h.idle = append(h.idle, t)
	}
}

// close closes the idle sessions, and makes put close the others.
func (s *sessions) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	for _, h := range s.homes {
		for _, t := range h.idle {
			t.end()
		}
		h.idle = nil
	}
}
