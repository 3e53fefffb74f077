package stores

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/stelelog/stele/internal/backoff"
	"github.com/stelelog/stele/internal/clock"
	calls "github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
)

// A linearizable read waits until every committed command is applied, and the log commits far faster than
// a database applies. Writers must therefore wait before they append, where they hold up no read. Each node
// appends at most a window of bytes beyond what some copy has confirmed. A copy confirms the commands that
// it has applied, unless its database is congested. The fastest copy thus sets the pace.

const (
	// windowBytes bounds the unconfirmed commands of one node in one store.
	windowBytes = 4 << 20
	// confirmBytes is how many appended bytes are worth asking the copies.
	confirmBytes = 512 << 10
	// congestionPoll is the interval at which a congested database is checked.
	congestionPoll = 20 * time.Millisecond
)

var errBacklog = errors.New("no replica has finished with this node's earlier writes, so the store is overloaded or unavailable")

// A Congester is a Store whose Commit blocks if it gets commands too fast for too long.
type Congester interface {
	// Congested reports whether that is about to happen. It runs concurrently, like Query.
	Congested() (bool, error)
}

// A window limits the unconfirmed bytes of a Handle. It is safe for concurrent use.
type window struct {
	free       *semaphore.Weighted
	appended   atomic.Int64 // the bytes in use that are in the log
	latest     atomic.Int64 // the offset of the last of them; unlike Handle.written, it falls with a forced recovery
	confirming atomic.Bool
	confirmed  atomic.Uint64 // counts the confirmations
}

// weightOf returns a command's share of the window. It fits beside what is too little to be confirmed.
func weightOf(command []byte) int64 { return int64(min(len(command), windowBytes-confirmBytes)) }

// admit takes a share of the window, in the order of arrival. Without a deadline, it waits for as long as
// commands are being confirmed.
func (h *Handle) admit(ctx context.Context, weight int64) error {
	if h.window.free.TryAcquire(weight) {
		return nil
	}

	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	if _, ok := ctx.Deadline(); !ok {
		go h.cancelIfStalled(waiting, cancel)
	}
	if h.window.free.Acquire(waiting, weight) == nil {
		return nil
	}

	err := raftlog.Retry(fmt.Errorf("topic: %s: %w", h.topic.Name, errBacklog))
	if ctx.Err() != nil {
		err = raftlog.Retry(calls.WithReason(ctx.Err(), errBacklog))
	}
	h.service.env.Problems.Failed(problem.CallsFailing, problem.Subject{Topic: h.topic.Name}, errBacklog.Error())
	return err
}

// cancelIfStalled calls cancel once nothing was confirmed for patience. It returns when ctx ends.
func (h *Handle) cancelIfStalled(ctx context.Context, cancel context.CancelFunc) {
	defer cancel()
	for {
		before := h.window.confirmed.Load()
		if clock.Sleep(ctx, patience, nil) != nil || h.window.confirmed.Load() == before {
			return
		}
	}
}

// noteAppended has a share of the window freed once its command is confirmed, even if the proposer gives up.
func (h *Handle) noteAppended(offset storage.Offset, weight int64) {
	h.window.latest.Store(int64(offset))
	h.window.appended.Add(weight)
	h.confirmIfDue()
}

func (h *Handle) confirmIfDue() {
	w := &h.window
	if w.appended.Load() < confirmBytes || !w.confirming.CompareAndSwap(false, true) {
		return
	}

	confirm := func() {
		bytes := w.appended.Swap(0) // before the offset, which then covers them
		h.awaitConfirmation(storage.Offset(w.latest.Load() + 1))
		w.confirmed.Add(1)
		w.free.Release(bytes)
		w.confirming.Store(false)
		h.confirmIfDue()
	}
	if !h.service.host.Go(confirm) {
		confirm() // the node is closing, which those who wait must learn
	}
}

// awaitConfirmation waits until some copy confirms the entries below next, or none ever will.
func (h *Handle) awaitConfirmation(next storage.Offset) {
	env := &h.service.env
	ctx, cancel := context.WithCancel(env.Life)
	defer cancel()
	q := request{op: opResult, next: next, body: []byte{wantRoom}}
	epoch := env.Meta.Epoch()

	for pause := new(backoff.Request); ctx.Err() == nil; pause.Wait(ctx, nil) {
		nodes, err := h.replicas()
		if err != nil || env.Meta.Epoch() != epoch { // a forced recovery may have lost the entries
			return
		}

		// All are asked at once, because a head start for a slow copy would slow the writers.
		ended := make(chan error, len(nodes))
		for _, node := range nodes {
			go func() {
				_, err := h.attempt(ctx, node, q, SizeSmall, false, firstAttempt)
				ended <- err
			}()
		}
		for range nodes {
			if err := <-ended; err == nil || errors.Is(err, errNoResult) || isFinal(err) {
				return
			}
		}
	}
}

// awaitRoom waits until the database of a local copy is not congested.
func (h *Handle) awaitRoom(ctx context.Context, c *localCopy) error {
	store, ok := c.store.Store.(Congester)
	if !ok {
		return nil
	}

	for {
		if congested, err := store.Congested(); !congested || err != nil {
			return err
		}
		if err := clock.Sleep(ctx, congestionPoll, nil); err != nil {
			return err
		}
	}
}
