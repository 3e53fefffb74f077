package kv

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/feature/kv/kvstate"
	"github.com/stelelog/stele/internal/feature/store/stores"
	"github.com/stelelog/stele/internal/invalid"
	"github.com/stelelog/stele/internal/since"
	"github.com/stelelog/stele/raftlog"
)

const (
	// maxArrivalWait bounds the wait of a commit for its records. It outlasts an election.
	maxArrivalWait = 5 * time.Second
	// arrivalWait is that of one request. It is short, because the next one finds a new leader.
	arrivalWait = 250 * time.Millisecond
)

// arrivals lets the commits that wait for one partition share a request. Those of other partitions do not
// wait for it. It is safe for concurrent use.
type arrivals struct {
	mu    sync.Mutex
	polls map[string]*arrivalPoll // in flight, by target
}

// An arrivalPoll is one RequestArrival. Its fields are valid once done is closed.
type arrivalPoll struct {
	done     chan struct{}
	through  Revision // the partition has the records up to here
	hopeless bool     // no further wait is likely to help
}

// awaitArrival waits until the records of a commit are in their partitions, so that no later write overtakes
// them. It returns no error, because a caller would respond to one by repeating the commit.
func (s *Store) awaitArrival(ctx context.Context, revision Revision, targets []kvstate.Item) {
	timer := time.NewTimer(maxArrivalWait)
	defer timer.Stop()

	polls := make([]*arrivalPoll, len(targets))
	for i, to := range targets {
		polls[i] = s.pollArrival(to.Key, revision)
	}

	// A partition that is given up does not end the wait for the others.
	arrived := true
	for i := 0; i < len(polls); {
		select {
		case <-polls[i].done:
		case <-timer.C:
			s.handle.NoteReturnedEarly()
			return
		case <-ctx.Done():
			s.handle.NoteReturnedEarly()
			return
		}

		switch {
		case polls[i].through >= revision:
			i++
		case polls[i].hopeless:
			arrived = false
			i++
		default:
			polls[i] = s.pollArrival(targets[i].Key, revision)
		}
	}

	if !arrived {
		s.handle.NoteReturnedEarly()
	}
}

// pollArrival returns the request in flight for a target, or starts one that waits for a revision.
func (s *Store) pollArrival(target string, revision Revision) *arrivalPoll {
	a := s.arrivals
	a.mu.Lock()
	defer a.mu.Unlock()
	if p := a.polls[target]; p != nil {
		return p
	}

	p := &arrivalPoll{done: make(chan struct{})}
	started := s.handle.Go(func() {
		p.through, p.hopeless = s.askArrival(target, revision)

		a.mu.Lock()
		defer a.mu.Unlock()
		delete(a.polls, target)
		close(p.done)
	})

	if started {
		a.polls[target] = p
	} else {
		p.hopeless = true
		close(p.done)
	}
	return p
}

// askArrival sends one request. It has a context of its own, because several commits wait for it.
func (s *Store) askArrival(target string, revision Revision) (through Revision, hopeless bool) {
	ctx, cancel := clock.CancelAfter(s.handle.Life(), maxArrivalWait)
	defer cancel()

	// A stale read suffices: it sees this node's commit, and a delivery is never undone.
	q := kvstate.Request{Type: kvstate.RequestArrival, First: target, After: uint64(revision), Wait: arrivalWait}
	r, err := s.decode(s.handle.Query(ctx, stores.Read{Request: q.Encode(), Stale: true, Wait: q.Wait, AtLeader: true}))

	// After a timeout, a commit that has joined late still has time left.
	return Revision(r.Revision), r.Status == kvstate.StatusStalled || (err != nil && (ctx.Err() == nil || s.handle.Life().Err() != nil))
}

// Wait returns once the records that were due by a revision are in their topics, however long that takes. If topics
// are named, it waits only for those. It is the strict form of the wait in [Store.Commit], and a client
// needs the right to write the store.
//
// Name the topics if any may be deleted. The store keeps the records of a deleted topic for an hour, in case it is
// restored, and without names Wait returns only once those are delivered or discarded.
//
// Errors include stele.ErrTopicNotFound, and [ErrUnknownRevision] if a forced recovery or a restore has lost the
// commit. If ctx ends first, the outcome is Unknown: the records will still arrive.
func (s *Store) Wait(ctx context.Context, revision Revision, topics ...string) error {
	if len(topics) > MaxOps {
		return invalid.Field("the number of topics", len(topics), fmt.Sprint("at most ", MaxOps))
	}
	if err := s.require(ctx, "Store.Wait", since.StoreRecords); err != nil {
		return err
	}

	q := kvstate.Request{Type: kvstate.RequestDelivered, After: uint64(revision), Wait: time.Second}
	err := s.nameTopics(ctx, &q, topics)
	for r := (kvstate.Response{Status: kvstate.StatusMore}); err == nil && r.Status == kvstate.StatusMore; {
		r, err = s.decode(s.handle.Query(ctx, stores.Read{Request: q.Encode(), Wait: q.Wait, Patient: true}))
		if r.Status == kvstate.StatusUnknown {
			return ErrUnknownRevision
		}
	}

	// The outcome Retry would invite the caller to repeat the commit.
	if err != nil && raftlog.OutcomeOf(err) != raftlog.OutcomeRefused {
		return raftlog.Unknown(fmt.Errorf("kv: wait for delivery: %w", wire.WithoutOutcome(err)))
	}
	return err
}

// nameTopics narrows a request to the topics that have some names now.
func (s *Store) nameTopics(ctx context.Context, q *kvstate.Request, topics []string) error {
	if len(topics) == 0 {
		return nil
	}

	// An earlier topic of the same name would have no records to wait for.
	if err := s.meta.Barrier(ctx); err != nil {
		return err
	}
	for _, name := range topics {
		t, err := s.meta.FindTopic(ctx, name)
		if err != nil {
			return err
		}
		q.Keys = append(q.Keys, string(t.Incarnation[:]))
	}
	return nil
}
