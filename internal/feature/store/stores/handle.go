package stores

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/engine/clustertime"
	"github.com/stelelog/stele/internal/engine/ext"
	calls "github.com/stelelog/stele/internal/engine/request"
	"github.com/stelelog/stele/internal/engine/wire"
	"github.com/stelelog/stele/internal/feature/store/rsm"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
)

const (
	// firstAttempt is how long a replica has to respond before it is asked again.
	firstAttempt = 2 * time.Second
	// patience is the timeout of a request whose context has no deadline.
	patience = 30 * time.Second
)

var errNoResponse = errors.New("no replica has responded in time")

// A Handle reaches one incarnation of a store. It is safe for concurrent use and needs no
// closing. Once the store is deleted, its methods return topic.ErrTopicDeleted.
type Handle struct {
	service *Service
	topic   metastore.Topic
	log     *rsm.Log
	removes func(command []byte) bool // see Kind.Removes

	written   atomic.Int64 // offset after the newest command of this node
	lagging   atomic.Bool  // acknowledgements do not wait for the local copy; see outputs.go
	hurried   atomic.Int64 // appends in progress that have no time to wait for outputs
	window    window
	choice    choice
	hedges    hedgeBudget
	sizes     readSizes
	storeTime clustertime.Estimate
	worker    atomic.Pointer[worker] // nil unless the store runs here
	warned    sync.Map               // has the messages of Reference.WarnOnce as keys
}

// Topic returns the name of the store's topic.
func (h *Handle) Topic() string { return h.topic.Name }

// Life returns a context that ends with the node. See ext.Ended.
func (h *Handle) Life() context.Context { return h.service.env.Life }

// Propose commits a command, once, and returns its result, which must not be modified. An
// error has the outcome Unknown if the command was or may yet be applied.
func (h *Handle) Propose(ctx context.Context, command []byte) ([]byte, error) {
	if ctx == nil {
		return nil, topic.ErrNoContext
	}
	if removal, ok := h.asRemoval(ctx, command); ok {
		return h.propose(removal, command, 0) // the window may be taken by commands that wait for disk space
	}

	weight := weightOf(command)
	if err := h.admit(ctx, weight); err != nil {
		return nil, err
	}
	result, err := h.propose(ctx, command, weight)

	// The disk may have filled while the command waited.
	if _, full := errors.AsType[*raftlog.DiskFullError](err); full && !calls.IsUnknown(err) && ctx.Err() == nil {
		if removal, ok := h.asRemoval(ctx, command); ok {
			return h.propose(removal, command, 0)
		}
	}
	return result, err
}

// asRemoval returns the context with which a command passes a full disk, or false if it cannot or need not.
func (h *Handle) asRemoval(ctx context.Context, command []byte) (context.Context, bool) {
	if ctx == nil || h.removes == nil || !h.removes(command) || !h.log.OnFullDisk() {
		return ctx, false
	}
	return h.log.AsRemoval(ctx)
}

// propose is Propose for a command that has taken weight bytes of the window.
func (h *Handle) propose(ctx context.Context, command []byte, weight int64) ([]byte, error) {
	offset, receipt, err := h.appendCommand(ctx, command)
	if err != nil {
		h.window.free.Release(weight)
		return nil, err
	}
	if h.serving() != nil {
		defer receipt.Release()
	} else {
		receipt.Release() // the result must come from another node
	}

	// Raise h.written, so that this node's stale reads see the command.
	for old := h.written.Load(); old <= int64(offset) && !h.written.CompareAndSwap(old, int64(offset)+1); {
		old = h.written.Load()
	}
	h.noteAppended(offset, weight)

	if receipt.Output != nil { // see outputs.go
		return receipt.Output, nil
	}
	result, err := h.call(ctx, request{op: opResult, next: offset + 1}, Read{Size: SizeSmall})

	// The command is committed, so no error may suggest that it can be repeated.
	if err != nil {
		return nil, raftlog.Unknown(wire.WithoutOutcome(err))
	}
	return result, nil
}

// A Read is a call of Store.Query.
type Read struct {
	Request []byte
	// Stale skips the round to a quorum that makes the read linearizable. It still sees
	// the commands that this node has proposed.
	Stale bool
	// Wait is how long Store.Query may block, as in a long poll.
	Wait time.Duration
	// Patient makes a call without a deadline go on for as long as no replica responds.
	Patient bool
	// Size is that of the response.
	Size Size
	// AtLeader asks the leader first, for an answer that it has before the other replicas.
	AtLeader bool
}

// Query returns a replica's response. It may ask several. Errors have the outcome Retry
// or Refused.
func (h *Handle) Query(ctx context.Context, r Read) ([]byte, error) {
	if ctx == nil {
		return nil, topic.ErrNoContext
	}
	q := request{op: opLinearizableQuery, body: r.Request}
	if r.Stale {
		q.op = opQuery
		q.next = storage.Offset(h.written.Load())
	}

	// The leader is only a shortcut, so any failure leaves the call to the usual search.
	if r.AtLeader && !h.log.Leads() {
		request := ext.Request{To: h.log.Commands(), Feature: ext.Stores, Body: q.encode(), Once: true, Timeout: r.Wait + maxHeadStart}
		if response, err := h.service.host.Call(ctx, request); err == nil {
			return response, nil
		}
	}

	response, err := h.call(ctx, q, r)
	return response, calls.ReadError(err)
}

// call returns the response of the local copy, or else of any replica.
func (h *Handle) call(ctx context.Context, q request, r Read) ([]byte, error) {
	s := search{
		request: q,
		wait:    r.Wait,
		size:    r.Size,
		timeout: firstAttempt,
		reason:  errNoResponse,
	}

	c := h.serving()
	missed := h.choice.missed.Load()
	switch {
	case c == nil:
	case missed != nil:
		h.checkLocal(c, *missed)
	case r.Wait == 0:
		response, ok, late := h.tryLocal(ctx, c, q)
		if ok {
			return response, nil
		}
		s.waited = late
	}
	return h.tryAll(ctx, s, r.Patient)
}

// tryAll asks the replicas until one responds.
func (h *Handle) tryAll(ctx context.Context, s search, patient bool) (response []byte, _ error) {
	env := &h.service.env
	began := time.Now()
	_, hasDeadline := ctx.Deadline()

	again := false
	retrier := calls.Retrier{Again: func(error) bool { return again }, Life: env.Life}
	err := retrier.Do(ctx, func() error {
		again = false
		s.winner = storage.NodeID(h.choice.winner.Load())
		nodes, err := h.replicas()
		if err != nil {
			return err
		}

		var ok bool
		response, ok = h.tryEach(ctx, nodes, &s)
		late := time.Since(began) > patience+s.wait
		switch {
		case ok:
			return nil
		case isFinal(s.reason):
			return s.reason
		case s.lost == len(nodes), s.lost > 0 && late:
			return rsm.ErrResultLost
		case late && !patient && !hasDeadline:
			return raftlog.Retry(fmt.Errorf("topic: no replica of %s serves the call; a majority may be down: %w",
				h.topic.Name, wire.WithoutOutcome(h.explain(s.reason))))
		}

		again = true
		if ctx.Err() != nil && s.isIdlePoll(time.Since(began)) {
			return raftlog.Retry(context.Cause(ctx))
		}
		return raftlog.Retry(h.explain(s.reason))
	})
	return response, err
}

// isIdlePoll reports whether the call is a long poll that has not failed, and whose response is not yet overdue. Its
// replicas are then not to blame if its context ends. A poll for a page is due at once.
func (s *search) isIdlePoll(elapsed time.Duration) bool {
	waits := s.wait > 0 && s.size != SizePage
	return waits && s.reason == errNoResponse && elapsed < s.wait+firstAttempt
}

// explain adds to the reason for a failed call what the local copy knows about it.
func (h *Handle) explain(reason error) error {
	if c := h.serving(); c != nil && reason == errNoResponse {
		if lag := replicaOf(c).Status().Lag; lag > 0 {
			return fmt.Errorf("%w; the copy on this node has yet to apply %d committed commands", reason, lag)
		}
	}
	return reason
}

// A search is the state of a call between its passes over the replicas.
type search struct {
	request
	wait    time.Duration // see Read.Wait
	size    Size
	timeout time.Duration // of an attempt, on top of wait
	waited  bool          // the local copy has had its head start
	reason  error         // why the last attempt failed, unless the context ended it
	lost    int           // replicas that no longer have the result, in the last pass

	winner storage.NodeID // of the handle's choice, when the pass began
}

func (h *Handle) attempt(
	ctx context.Context,
	node storage.NodeID,
	q request,
	size Size,
	waits bool,
	timeout time.Duration,
) ([]byte, error) {
	s := h.service
	if node != s.env.Node {
		bulk, end := h.sizes.begin(size, waits)
		response, err := s.host.Call(ctx, ext.Request{
			To:      h.log.Commands(),
			Node:    node,
			Feature: ext.Stores,
			Body:    q.encode(),
			Once:    true,
			Timeout: timeout,
			Bulk:    bulk,
		})
		end(response)
		return response, err
	}

	ctx, cancel := clock.CancelAfter(ctx, timeout)
	defer cancel()
	response, err := h.serve(ctx, q)
	if err != nil && ctx.Err() != nil {
		err = context.DeadlineExceeded
	}
	return response, err
}
