package transport

import (
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/backoff"
)

const (
	minAcceptPause = 5 * time.Millisecond
	maxAcceptPause = time.Second
)

// accept accepts connections until Close.
func (t *TCP) accept(ln net.Listener) {
	waiting := newPendingConns(t.cfg.MaxHandshakes)
	pause := minAcceptPause
	for {
		raw, err := ln.Accept()
		if err == nil {
			pause = minAcceptPause
			raw = t.asSocket(raw)
			st := waiting.admit(raw)
			if st == nil {
				t.noteRefusal(raw.RemoteAddr(), errTooManyHandshakes)
			}
			if st == nil || !t.spawn(func() { t.handleInbound(waiting, st) }) {
				_ = raw.Close()
			}
			continue
		}

		if t.ctx.Err() != nil {
			return
		}
		// The process is most likely out of file descriptors, which is usually temporary. If
		// the application closed the listener, this retries once a second.
		t.notices.note("listener", "cannot accept connections", zap.Error(err))
		if !sleep(t.ctx, t.ctx, pause) {
			return
		}
		pause = backoff.Next(pause, minAcceptPause, maxAcceptPause)
	}
}

// handleInbound performs the handshake on an inbound connection and then serves it.
func (t *TCP) handleInbound(waiting *pendingConns, st *pendingConn) {
	stopClose := context.AfterFunc(t.ctx, func() { waiting.drop(st, ErrClosed) })
	defer stopClose()

	watched, stopTimer := limitInbound(st.raw, t.cfg.HandshakeTimeout, func() { waiting.drop(st, errTooSlow) })
	c, err := t.handshakeInbound(watched)
	stopTimer()
	if c != nil {
		watched.release(c)
		defer c.quota.close()
	}

	if why := waiting.leave(st); why != nil {
		err = why
	}
	switch {
	case err != nil && c != nil:
		c.close(err)
	case err == nil && !t.track(c):
		c.close(ErrClosed)
		err = context.Cause(c.ctx)
	}
	if err != nil {
		_ = st.raw.Close()
		if t.ctx.Err() == nil && !errors.Is(err, errGone) {
			t.noteRefusal(st.raw.RemoteAddr(), err)
		}
		return
	}

	stopClose()
	// SetIdentity checks only tracked connections, and may have run during the handshake.
	c.recheckPeer()
	t.stats.accepted.Add(1)
	t.noteReturn(c.peer.Load())
	t.serve(c)
}

// serve serves an accepted connection until it closes.
func (t *TCP) serve(c *conn) {
	h := t.handler()
	var writer sync.WaitGroup
	writer.Go(func() {
		c.close(c.send())
		c.out.close()
	})

	switch c.lane {
	case laneCalls:
		t.serveCalls(c, h)
	case laneStream:
		c.close(t.serveStream(c, h))
	default:
		c.close(c.receive(t.cfg.MaxFrame, func(kind frameKind, payload []byte) error {
			if kind != frameMessage {
				return unexpected(kind, c.lane)
			}
			t.stats.classes[c.lane].received.add(1, len(payload))
			return h.frame(*c.peer.Load(), Class(c.lane), payload)
		}))
	}
	writer.Wait()
}

// runningCalls tracks a connection's calls that are executing or whose responses are waiting
// for queue space. MaxCalls bounds their number, and the queue's budget bounds the queued
// responses.
type runningCalls struct {
	mu     sync.Mutex
	cancel map[uint64]context.CancelFunc
	wg     sync.WaitGroup

	// queued holds the large responses that the writer may not have reached, so that their callers can still
	// withdraw them. oldest lists them in order.
	queued map[uint64]*call
	oldest []*call
}

// minWithdrawn is the size from which a response is worth withdrawing, in bytes.
const minWithdrawn = 1 << 10

// serveCalls serves calls until the connection closes and all its handlers have returned.
func (t *TCP) serveCalls(c *conn, h guarded) {
	running := &runningCalls{
		cancel: make(map[uint64]context.CancelFunc),
		queued: make(map[uint64]*call),
	}
	c.close(c.receive(t.cfg.MaxFrame+requestFields, func(kind frameKind, payload []byte) error {
		switch kind {
		case frameRequest:
			req, err := decodeRequest(payload)
			if err != nil {
				return err
			}
			return t.execute(c, h, running, req, len(payload))
		case frameCancel:
			id, _, err := decodeID(payload)
			running.interrupt(id)
			return err
		}
		return unexpected(kind, c.lane)
	}))

	c.intake.takeReservation().release() // of a request that was cut off or malformed
	c.out.close()                        // unblock handlers that are waiting for space
	running.wg.Wait()
}

func (r *runningCalls) begin(ctx context.Context, req request, limit int) (context.Context, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.cancel) >= limit || r.cancel[req.id] != nil {
		return nil, false
	}
	ctx, cancel := withTimeout(ctx, req.timeout)
	r.cancel[req.id] = cancel
	return ctx, true
}

// interrupt cancels a call's context, or withdraws its response. The call counts as running until its
// handler returns.
func (r *runningCalls) interrupt(id uint64) {
	r.mu.Lock()
	cancel := r.cancel[id]
	response := r.queued[id]
	r.mu.Unlock()

	if cancel != nil {
		cancel()
	}
	if response != nil {
		response.state.CompareAndSwap(callWaiting, callGivenUp)
	}
}

// track returns the state of a response that is about to be queued.
func (r *runningCalls) track(id uint64) *call {
	r.mu.Lock()
	defer r.mu.Unlock()

	for len(r.oldest) > 0 && r.oldest[0].state.Load() != callWaiting {
		delete(r.queued, r.oldest[0].id)
		r.oldest[0] = nil
		r.oldest = r.oldest[1:]
	}

	response := &call{id: id}
	r.queued[id] = response
	r.oldest = append(r.oldest, response)
	return response
}

func (r *runningCalls) end(id uint64) {
	r.mu.Lock()
	cancel := r.cancel[id]
	delete(r.cancel, id)
	r.mu.Unlock()
	cancel()
}

// rejectCall reports that a call was not executed. It returns an error if the peer is not even
// reading rejections.
func (c *conn) rejectCall(id uint64) error {
	busy := item{kind: frameFailure, prefix: appendOutcome(appendID(nil, id), outcome{status: statusNotExecuted, message: "peer is busy"})}
	if !c.quota.hold(&busy) || !c.out.exceed(busy) {
		return errStuck
	}
	return nil
}

// execute starts or rejects a call. size is what the request holds of the connection's quota.
func (t *TCP) execute(c *conn, h guarded, running *runningCalls, req request, size int) error {
	space := c.intake.takeReservation()
	ctx, ok := running.begin(c.ctx, req, t.cfg.MaxCalls)
	if ok && !c.quota.beginCall() {
		running.end(req.id)
		ok = false
	}
	if !ok {
		space.release()
		c.quota.release(size)
		return c.rejectCall(req.id)
	}

	peer := *c.peer.Load()
	running.wg.Go(func() {
		t.stats.callsServed.Add(1)
		resp, err := h.call(ctx, peer, req.method, req.body)
		req.body = nil // the response may wait long for a slow reader
		space.release()
		c.quota.release(size)
		if err == nil {
			err = checkResponse(resp, t.cfg.MaxFrame)
		}

		it := item{kind: frameResponse, prefix: appendID(nil, req.id), body: resp}
		if err != nil {
			it = item{kind: frameFailure, prefix: appendOutcome(it.prefix, outcomeOf(err))}
		}
		for !c.quota.hold(&it) { // the replacement is small, so hold always accepts it
			it = item{kind: frameFailure, prefix: appendOutcome(appendID(nil, req.id), outcomeOf(responseDropped{}))}
		}

		// Drop the response if the caller's deadline passes before there is space. End the call
		// before sending the response, so that it does not count against the caller's next
		// call.
		reserved := c.out.reserve(ctx, &it)
		if reserved && len(it.body) >= minWithdrawn {
			it.call = running.track(req.id)
		}
		running.end(req.id)
		c.quota.endCall()
		if reserved {
			c.out.fill(it)
		} else {
			c.quota.sent(it)
		}
	})
	return nil
}
