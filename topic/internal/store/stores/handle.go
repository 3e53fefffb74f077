package stores

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/permit"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/raftlog"
	"github.com/stelelog/stele/storage"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/internal/ext"
	calls "github.com/stelelog/stele/topic/internal/request"
	"github.com/stelelog/stele/topic/internal/store/rsm"
	"github.com/stelelog/stele/topic/internal/wire"
)

const (
	// firstAttempt is how long a replica has to respond before the next is tried.
	firstAttempt = 2 * time.Second
	// patience is the timeout of a request whose context has no deadline.
	patience = 30 * time.Second
	// detourTime is how long requests avoid a local replica that has failed to respond.
	detourTime = 5 * time.Second
)

var errNoResponse = errors.New("no replica has responded in time")

// A Handle reaches one incarnation of a store. It is safe for concurrent use and needs no
// closing. Once the store is deleted, its methods return topic.ErrTopicDeleted.
type Handle struct {
	service *Service
	topic   metastore.Topic
	log     *rsm.Log

	written atomic.Int64 // offset after the newest command of this node
	detour  atomic.Pointer[detour]
	worker  atomic.Pointer[worker] // nil unless the store runs here

	// slow reports, by op, that the local copy was late and has not been prompt since.
	slow [opEpoch + 1]atomic.Bool
}

// A detour names the replica to try when the first choice did not respond.
type detour struct {
	node  storage.NodeID
	since time.Time // monotonic
}

// Topic returns the name of the store's topic.
func (h *Handle) Topic() string { return h.topic.Name }

// Life returns a context that ends with the node. See ext.Ended.
func (h *Handle) Life() context.Context { return h.service.env.Life }

// Propose commits a command, once, and returns its result, which must not be modified. An
// error has the outcome Unknown if the command was or may yet be applied.
func (h *Handle) Propose(ctx context.Context, command []byte) ([]byte, error) {
	offset, hold, err := h.log.Append(ctx, command)
	if err != nil {
		return nil, err
	}
	if h.serving() != nil {
		defer hold.Release()
	} else {
		hold.Release() // the result must come from another node
	}
	for old := h.written.Load(); old <= int64(offset) && !h.written.CompareAndSwap(old, int64(offset)+1); {
		old = h.written.Load()
	}
	result, err := h.call(ctx, request{op: opResult, next: offset + 1}, Read{})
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
}

// Query returns a replica's response. It may ask several. Errors have the outcome Retry
// or Refused.
func (h *Handle) Query(ctx context.Context, r Read) ([]byte, error) {
	if ctx == nil {
		return nil, topic.ErrNoContext
	}
	q := request{op: opLinearizableQuery, body: r.Request}
	if r.Stale {
		q.op, q.next = opQuery, storage.Offset(h.written.Load())
	}
	response, err := h.call(ctx, q, r)
	return response, calls.ReadError(err)
}

// call returns the response of the local copy, or else of any replica.
func (h *Handle) call(ctx context.Context, q request, r Read) ([]byte, error) {
	timeout := firstAttempt
	if r.Wait == 0 {
		switch response, ok, late := h.tryLocal(ctx, q); {
		case ok:
			return response, nil
		case late:
			timeout -= localWait + deadlineStep
		}
	}
	return h.tryAll(ctx, q, r, timeout)
}

// tryAll tries the replicas in turn until one responds. timeout is that of the first attempts.
func (h *Handle) tryAll(ctx context.Context, q request, r Read, timeout time.Duration) (response []byte, _ error) {
	env, began := &h.service.env, clock.System().Now()
	_, hasDeadline := ctx.Deadline()
	s, again := search{request: q, wait: r.Wait, timeout: timeout, reason: errNoResponse}, false
	retrier := calls.Retrier{Clock: env.Clock, Again: func(error) bool { return again }, Life: env.Life}
	err := retrier.Do(ctx, func() error {
		again = false
		nodes, err := h.replicas()
		if err != nil {
			return err
		}
		var ok bool
		response, ok = h.tryEach(ctx, nodes, &s)
		switch late := clock.System().Now().Sub(began) > patience+r.Wait; {
		case ok:
			return nil
		case permit.IsDenial(s.reason):
			return s.reason
		case s.lost == len(nodes), s.lost > 0 && late:
			return rsm.ErrResultLost
		case late && !r.Patient && !hasDeadline:
			return raftlog.Retry(fmt.Errorf("topic: no replica of %s serves the call; a majority may be down: %w", h.topic.Name, wire.WithoutOutcome(s.reason)))
		}
		again = true
		return raftlog.Retry(s.reason)
	})
	return response, err
}

// A search is the state of a call between its passes over the replicas.
type search struct {
	request
	wait    time.Duration // see Read.Wait
	timeout time.Duration // of an attempt, on top of wait
	reason  error         // why the last attempt failed, unless the context ended it
	lost    int           // replicas that no longer have the result, in the last pass
}

// tryEach returns the first response of the nodes, or reports false.
func (h *Handle) tryEach(ctx context.Context, nodes []storage.NodeID, s *search) ([]byte, bool) {
	env := &h.service.env
	s.lost = 0
	slow, avoid := false, false
	for i, node := range nodes {
		switch response, err := h.attempt(ctx, node, s.request, s.timeout+s.wait); {
		case err == nil:
			if avoid {
				h.slow[s.op].Store(true)
				h.detour.Store(&detour{node, clock.System().Now()})
			}
			return response, true
		case ctx.Err() != nil, env.Life.Err() != nil:
			// Otherwise callers with short deadlines would never get past this replica.
			if ctx.Err() == context.DeadlineExceeded && s.wait == 0 && node != env.Node {
				h.detour.Store(&detour{nodes[(i+1)%len(nodes)], clock.System().Now()})
			}
			return nil, false
		case permit.IsDenial(err):
			s.reason = err
			return nil, false
		case errors.Is(err, errNoResult):
			s.lost, s.reason = s.lost+1, err
		case errors.Is(err, context.DeadlineExceeded):
			slow, s.reason = true, errNoResponse
		default:
			s.reason = err
		}
		// A local copy that has not caught up fails at once, so it need not be avoided.
		avoid = avoid || slow || node != env.Node
	}
	if slow {
		s.timeout = min(s.timeout+time.Second, max(env.CallTimeout, firstAttempt))
	}
	return nil, false
}

// replicas returns the nodes that run the store, the best first.
func (h *Handle) replicas() ([]storage.NodeID, error) {
	env := &h.service.env
	t, err := env.Meta.TopicByIncarnation(h.topic.Incarnation)
	if err != nil {
		return nil, err
	}
	if t.State != metastore.TopicActive {
		return nil, topic.ErrTopicDeleted
	}
	replicas := t.Partitions[0].Replicas
	nodes := make([]storage.NodeID, len(replicas))
	for i := range nodes {
		nodes[i] = replicas[(i+h.service.spread)%len(nodes)].Node
	}
	first := env.Node
	if d := h.detour.Load(); d != nil && (!slices.Contains(nodes, first) || clock.System().Now().Sub(d.since) < detourTime) {
		first = d.node
	}
	if i := slices.Index(nodes, first); i > 0 {
		nodes = slices.Concat(nodes[i:], nodes[:i])
	}
	slices.SortStableFunc(nodes, func(a, b storage.NodeID) int { return h.rank(a) - h.rank(b) })
	return nodes, nil
}

// rank returns 1 for another node that the metadata list as dead or impaired, and otherwise 0.
func (h *Handle) rank(node storage.NodeID) int {
	env := &h.service.env
	if m, ok := env.Meta.Member(node); ok && node != env.Node && (m.Liveness.Dead || m.Liveness.Impairment != metastore.NotImpaired) {
		return 1
	}
	return 0
}

func (h *Handle) attempt(ctx context.Context, node storage.NodeID, q request, timeout time.Duration) ([]byte, error) {
	s := h.service
	if node != s.env.Node {
		return s.host.Call(ctx, ext.Request{To: h.log.Commands(), Node: node, Feature: ext.Stores, Body: q.encode(), Once: true, Timeout: timeout})
	}
	ctx, cancel := clock.WithTimeout(ctx, s.env.Clock, timeout)
	defer cancel()
	began := clock.System().Now()
	response, err := h.serve(ctx, q)
	switch {
	case err != nil && ctx.Err() != nil:
		err = context.DeadlineExceeded
	case err == nil && clock.System().Now().Sub(began) < localWait/2:
		h.slow[q.op].Store(false)
	}
	return response, err
}
