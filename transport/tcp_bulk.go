package transport

import (
	"context"
	"errors"
	"time"
)

// The responses on a connection arrive in order, so on a thin link a few fetches would delay every other call by
// seconds. Calls that are marked as bulk therefore get a second link to their peer. The peer sees two ordinary
// connections for calls, and needs no support for this.

// callVia makes a call on the link that suits it.
func (t *TCP) callVia(ctx context.Context, to, method string, req []byte, needs Needs) ([]byte, error) {
	if needs.Redial {
		return t.callAfresh(ctx, linkTo{addr: to, lane: laneCalls, spare: true, anyName: needs.AnyName}, method, req)
	}

	first := t.link(linkTo{addr: to, lane: laneCalls})
	if !needs.Bulk {
		return first.call(ctx, method, req)
	}

	second := t.link(linkTo{addr: to, lane: laneCalls, bulk: true})
	switch {
	case !first.up.Load(), second.up.Load():
	case second.refused.Load():
		second.open() // for later calls
		return first.call(ctx, method, req)
	case needs.UsuallySmall && second.open():
		// The calls that follow this one do wait for the handshake, since a burst must stay off the first connection.
		return first.call(ctx, method, req)
	case !second.awaitConnection(ctx):
		return first.call(ctx, method, req)
	}

	resp, err := second.call(ctx, method, req)
	if errors.Is(err, ErrUnreachable) && second.refused.Load() && first.up.Load() && ctx.Err() == nil {
		return first.call(ctx, method, req)
	}
	return resp, err
}

// open starts to connect in the background. It reports false if the link is connected or connecting already.
func (l *link) open() bool { return !l.q.active() && l.requestDial() }

// requestDial queues an item that cancels no call, since a link dials only for a queued item.
func (l *link) requestDial() bool { return l.offer(item{kind: frameCancel, prefix: appendID(nil, 0)}) }

// awaitConnection reports whether the link connects within a quarter of a call's time. A name server, a firewall or a
// full proxy can hold up a dial while the first connection works, and the call must then have time left to use that.
func (l *link) awaitConnection(ctx context.Context) bool {
	dialed := l.dialed.Wait()
	if l.up.Load() || !l.requestDial() {
		return l.up.Load()
	}

	timer := time.NewTimer(remaining(ctx) / 4)
	defer timer.Stop()

	select {
	case <-dialed:
	case <-timer.C:
	case <-ctx.Done():
	case <-l.t.ctx.Done():
	}
	return l.up.Load()
}

// noteDial records whether the peer refuses a second connection while it serves the first. A server that is shutting
// down does that.
func (l *link) noteDial(err error) {
	if l.bulk {
		l.refused.Store(err != nil && l.t.link(linkTo{addr: l.addr, lane: laneCalls}).up.Load())
	}
}
