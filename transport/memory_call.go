package transport

import (
	"context"
	"fmt"
	"time"
)

// Call implements Transport.
func (m *Memory) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	NeedsOf(ctx).SeparatesBulk() // no call waits for another here
	if err := checkRequest(method, req, DefaultMaxFrame); err != nil {
		return nil, callError(ErrUnreachable, to, method, err)
	}

	ctx, cancel := withCallTimeout(ctx)
	defer cancel()
	me := m.self.Load()
	if err := m.ended(ctx); err != nil || me == nil {
		return nil, callError(ErrUnreachable, to, method, err)
	}

	m.stats.calls.Add(1)
	dst := m.net.node(to)
	resp, kind, err := m.roundTrip(ctx, me, dst, to, method, req)
	if kind != nil {
		return nil, callError(kind, to, method, err)
	}
	return resp, err
}

// ended returns an error if m is closed or ctx is done.
func (m *Memory) ended(ctx context.Context) error {
	if m.ctx.Err() != nil {
		return ErrClosed
	}
	return ctx.Err()
}

// roundTrip performs a call. kind is nil if the handler responded. Otherwise it is
// ErrUnreachable or ErrInterrupted, and err is the cause.
func (m *Memory) roundTrip(ctx context.Context, me *self, dst *Memory, to, method string, req []byte) (resp []byte, kind, err error) {
	prefix := appendRequest(nil, 0, remaining(ctx), method)
	encoded := appendFrame(nil, frameRequest, prefix, req)
	outbound := m.net.callTransit(m.addr, to)
	outbound.apply(encoded)
	if !m.sleepUntil(ctx, outbound.at) {
		return nil, ErrInterrupted, m.ended(ctx)
	}
	if cut, _ := m.net.isCut(m.addr, to); outbound.lost || cut {
		return nil, ErrInterrupted, m.awaitCancel(ctx)
	}

	// As on a real network, the caller learns of a failure at the peer only if the reset arrives.
	if dst == nil {
		if !m.awaitReset(ctx, to) {
			return nil, ErrUnreachable, m.awaitCancel(ctx)
		}
		return nil, ErrUnreachable, nil
	}

	served, refusal := dst.serveCall(me, encoded)
	if served == nil {
		if !m.awaitReset(ctx, to) {
			return nil, ErrInterrupted, m.awaitCancel(ctx)
		}
		if refusal != 0 {
			return nil, ErrUnreachable, &HandshakeError{Addr: to, Reason: refusal}
		}
		return nil, ErrInterrupted, nil
	}
	defer m.abandon(served, to)

	select {
	case answer := <-served.answer:
		return m.receive(ctx, to, answer)
	case <-dst.ctx.Done():
		if !m.awaitReset(ctx, to) {
			return nil, ErrInterrupted, m.awaitCancel(ctx)
		}
		return nil, ErrInterrupted, nil
	case <-ctx.Done():
	case <-m.ctx.Done():
	}
	return nil, ErrInterrupted, m.ended(ctx)
}

// receive simulates the delivery of an encoded response and decodes it.
func (m *Memory) receive(ctx context.Context, to string, answer []byte) (resp []byte, kind, err error) {
	back := m.net.callTransit(to, m.addr)
	back.apply(answer)
	if !m.sleepUntil(ctx, back.at) {
		return nil, ErrInterrupted, m.ended(ctx)
	}
	if cut, _ := m.net.isCut(to, m.addr); back.lost || cut {
		return nil, ErrInterrupted, m.awaitCancel(ctx)
	}

	k, payload, err := decodeFrame(answer, DefaultMaxFrame+requestFields)
	if err != nil {
		m.stats.corrupt.Add(1)
		return nil, ErrInterrupted, nil
	}

	if k == frameResponse {
		return payload, nil, nil
	}
	o, err := decodeOutcome(payload)
	if err != nil {
		return nil, ErrInterrupted, err
	}
	return nil, nil, o.err()
}

// awaitReset simulates the delivery of a connection reset and reports whether it arrived.
func (m *Memory) awaitReset(ctx context.Context, to string) bool {
	back := m.net.callTransit(to, m.addr)
	return !back.lost && m.sleepUntil(ctx, back.at)
}

// awaitCancel waits until ctx is done or m is closed.
func (m *Memory) awaitCancel(ctx context.Context) error {
	select {
	case <-ctx.Done():
	case <-m.ctx.Done():
	}
	return m.ended(ctx)
}

// servedCall is the server side of a call.
type servedCall struct {
	cancel context.CancelFunc
	answer chan []byte // buffered; one encoded frame
}

// abandon cancels the handler's context, unless the link is cut.
func (m *Memory) abandon(c *servedCall, to string) {
	if cut, _ := m.net.isCut(m.addr, to); !cut {
		c.cancel()
	}
}

// serveCall starts the handler for an encoded request. It returns a nil call if the request was
// not accepted.
func (m *Memory) serveCall(from *self, encoded []byte) (*servedCall, Refusal) {
	kind, payload, err := decodeFrame(encoded, DefaultMaxFrame+requestFields)
	if err != nil || kind != frameRequest {
		m.stats.corrupt.Add(1)
		return nil, 0
	}
	req, err := decodeRequest(payload)
	if err != nil {
		return nil, 0
	}

	peer, err := decodePeer(from.encoded)
	if err != nil {
		return nil, 0
	}
	if r := Admit(m.self.Load().Identity, peer.Identity); r != 0 {
		m.stats.refused.Add(1)
		return nil, r.Told()
	}

	ctx, cancel := withTimeout(m.ctx, req.timeout)
	c := &servedCall{cancel: cancel, answer: make(chan []byte, 1)}
	ok := m.spawn(func(h guarded) {
		defer cancel()
		m.stats.callsServed.Add(1)
		resp, err := h.call(ctx, peer, req.method, req.body)
		if err == nil {
			err = checkResponse(resp, DefaultMaxFrame)
		}

		if err != nil {
			c.answer <- appendFrame(nil, frameFailure, appendOutcome(nil, outcomeOf(err)), nil)
			return
		}
		c.answer <- appendFrame(nil, frameResponse, nil, resp)
	})
	if !ok {
		cancel()
		return nil, 0
	}
	return c, 0
}

// checkRequest rejects a method or request that exceeds the size limits.
func checkRequest(method string, req []byte, limit int) error {
	if len(method) > maxShort {
		return fmt.Errorf("transport: method name: %w", &TooLargeError{Size: len(method), Max: maxShort})
	}
	if len(req) > limit {
		return &TooLargeError{Size: len(req), Max: limit}
	}
	return nil
}

// responseTooLarge reports a response that exceeds the size limit. The caller receives it as a
// RemoteError.
type responseTooLarge struct{ TooLargeError }

func (e *responseTooLarge) ErrorCode() string { return "answer_too_large" }

func checkResponse(resp []byte, limit int) error {
	if len(resp) > limit {
		return &responseTooLarge{TooLargeError{Size: len(resp), Max: limit}}
	}
	return nil
}

// withCallTimeout applies DefaultCallTimeout if ctx has no deadline.
func withCallTimeout(ctx context.Context) (context.Context, context.CancelFunc) {
	if _, ok := ctx.Deadline(); ok {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, DefaultCallTimeout)
}

// withTimeout is like context.WithTimeout, but 0 means no timeout.
func withTimeout(ctx context.Context, d time.Duration) (context.Context, context.CancelFunc) {
	if d == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, d)
}

// remaining returns the timeout to send to the peer: 0 if ctx has no deadline, and otherwise a
// positive duration.
func remaining(ctx context.Context) time.Duration { return remainingAt(ctx, time.Now()) }

// remainingAt is remaining for a caller that has read the clock.
func remainingAt(ctx context.Context, now time.Time) time.Duration {
	deadline, ok := ctx.Deadline()
	if !ok {
		return 0
	}
	return max(deadline.Sub(now), 1)
}
