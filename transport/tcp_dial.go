package transport

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"time"

	"github.com/stelelog/stele/internal/network/netaddr"
	"github.com/stelelog/stele/internal/network/slowpath"
	"github.com/stelelog/stele/internal/notify"
)

// A dial must leave a dead address soon, so that its callers go elsewhere and a line that returns is dialed afresh. It
// must also outlast a slow name server, a satellite and a thin link. Each step therefore gets DialTimeout, and more only
// with evidence that the path is slow; see slowpath.Timer.
//
// Until the peer's first byte there may be no evidence, as behind a proxy. A dial that fails there is left open for a
// while. If the byte still arrives, the next dial to the address waits that much longer.

var (
	errNoResponse = fmt.Errorf("peer did not respond to the handshake: %w", os.ErrDeadlineExceeded)
	errSlowLookup = fmt.Errorf("the name server has not responded: %w", os.ErrDeadlineExceeded)
)

// A dialRequest says where to connect, and on whose behalf.
type dialRequest struct {
	to   linkTo
	out  *sendQueue  // what the connection writes
	busy func() bool // see conn.busy
	// stalled, if not nil, is called whenever the dial goes on after DialTimeout without a sign of the peer.
	stalled func(error)
}

// dial connects and performs the handshake. All errors match ErrUnreachable.
func (t *TCP) dial(ctx context.Context, r dialRequest) (*conn, error) {
	if err := t.recentRejection(r.to.addr); err != nil {
		return nil, err
	}
	t.stats.dials.Add(1)

	offered := t.currentOffer()
	c, err := t.dialWithSecrets(ctx, r)
	t.noteHandshake(r.to.addr, offered, err)
	if err == nil {
		c.out = r.out
		c.busy = r.busy
		if err = t.roster.enter(c); err == nil && t.track(c) {
			// SetIdentity checks only tracked connections, and may have run during the handshake.
			c.recheckPeer()
			return c, nil
		}
		c.close(ErrClosed)
		err = context.Cause(c.ctx)
	}

	t.stats.dialFailures.Add(1)
	if ctx.Err() != nil && !errors.Is(err, ErrClosed) {
		err = fmt.Errorf("%w (%v)", err, ctx.Err())
	}
	if errors.Is(err, ErrUnreachable) {
		return nil, err
	}
	return nil, fmt.Errorf("%w: %w", ErrUnreachable, err)
}

// dialWithSecrets tries the members' secrets until the peer accepts one.
func (t *TCP) dialWithSecrets(ctx context.Context, r dialRequest) (c *conn, err error) {
	secrets := t.currentSecrets()
	if len(secrets) == 0 {
		return t.dialOnce(ctx, r, secret{})
	}

	for i := 0; i < len(secrets) && secrets[i].user == ""; i++ {
		c, err = t.dialOnce(ctx, r, secrets[i])
		if refused, ok := errors.AsType[*HandshakeError](err); !ok || refused.Reason != RefusedSilently {
			break
		}
	}
	return c, err
}

// An attempt opens one connection, on a goroutine of its own.
type attempt struct {
	to     linkTo
	timer  *slowpath.Timer // also its context
	cancel context.CancelFunc

	opened   chan struct{} // closed when the socket is open
	answered chan struct{} // closed at the peer's first byte
	delay    time.Duration // from the end of the lookup to that byte

	done chan struct{} // closed when c and err are set
	c    *conn
	err  error
}

// dialOnce makes one attempt.
func (t *TCP) dialOnce(ctx context.Context, r dialRequest, joinSecret secret) (*conn, error) {
	a := &attempt{
		to:       r.to,
		opened:   make(chan struct{}),
		answered: make(chan struct{}),
		done:     make(chan struct{}),
	}
	known := t.slowPaths.delay(r.to.addr)
	var detached context.Context // the attempt may outlast its caller
	detached, a.cancel = context.WithCancel(context.WithoutCancel(ctx))
	a.timer = slowpath.NewTimer(detached, slowpath.Limits{
		Step:   t.cfg.DialTimeout,
		Lookup: max(slowpath.MaxStep, t.cfg.DialTimeout),
		Known:  known,
	})
	defer a.timer.Stop()

	started := t.spawn(func() {
		defer close(a.done)
		defer a.cancel()
		a.c, a.err = t.dialAndHandshake(a, joinSecret)
	})
	if !started {
		a.cancel()
		return nil, ErrClosed
	}

	expired := t.await(ctx, a, r.stalled)
	if notify.Closed(a.answered) {
		t.slowPaths.note(r.to.addr, a.delay, t.cfg.DialTimeout)
	} else if known > 0 && ctx.Err() == nil {
		t.slowPaths.forget(r.to.addr)
	}
	if !expired {
		return a.c, a.err
	}

	err := a.timeout()
	if !t.spawn(func() { t.awaitLateResponse(a) }) {
		a.abandon()
	}
	return nil, err
}

// await waits until an attempt is done, or reports that its timer has expired.
func (t *TCP) await(ctx context.Context, a *attempt, stalled func(error)) (expired bool) {
	silence := time.NewTicker(t.cfg.DialTimeout)
	defer silence.Stop()

	for opened := a.opened; ; {
		select {
		case <-a.done:
			return false
		case <-ctx.Done():
			a.cancel()
			<-a.done
			return false
		case <-a.timer.Expired():
			return !notify.Closed(a.done)
		case <-opened:
			opened = nil
			silence.Reset(t.cfg.DialTimeout)
		case <-silence.C:
			due, _ := a.timer.Deadline()
			if goesOn := time.Now().Before(due); goesOn && stalled != nil && !notify.Closed(a.answered) {
				stalled(a.timeout())
			}
		}
	}
}

// timeout returns the error for the step that an attempt is in.
func (a *attempt) timeout() error {
	switch {
	case notify.Closed(a.opened):
		return errNoResponse
	case a.timer.LookingUp():
		return &net.OpError{Op: "dial", Net: a.to.addr, Err: errSlowLookup}
	}
	return &net.OpError{Op: "dial", Net: a.to.addr, Err: os.ErrDeadlineExceeded}
}

// abandon ends an attempt whose result is not wanted.
func (a *attempt) abandon() {
	a.cancel()
	<-a.done
	if a.c != nil {
		a.c.close(errProbeDone)
	}
}

// awaitLateResponse finds out whether an attempt has expired because its path is slow.
func (t *TCP) awaitLateResponse(a *attempt) {
	defer a.abandon()
	if notify.Closed(a.answered) || a.timer.LookingUp() || !t.slowPaths.watch(a) {
		return
	}
	defer t.slowPaths.unwatch(a)

	limit := time.NewTimer(slowpath.MaxStep)
	defer limit.Stop()
	select {
	case <-a.answered:
	case <-a.done:
	case <-limit.C:
	case <-t.ctx.Done():
	}

	if notify.Closed(a.answered) {
		t.slowPaths.note(a.to.addr, a.delay, t.cfg.DialTimeout)
	}
}

func (t *TCP) dialAndHandshake(a *attempt, joinSecret secret) (*conn, error) {
	ctx := a.timer
	under, err := t.dialSocket(ctx, a.to.addr)
	if err != nil {
		return nil, err
	}
	a.timer.Step()
	close(a.opened)

	var sent time.Time
	var roundTrip time.Duration
	watched := &watchedConn{
		Conn:    under,
		onWrite: func(int) { sent = time.Now() },
		onRead: func(int) {
			roundTrip = time.Since(sent)
			a.noteResponse()
		},
	}

	// The handshake's I/O can be interrupted only by closing the connection.
	stop := context.AfterFunc(ctx, func() { _ = under.Close() })
	c, err := t.handshakeOutbound(ctx, watched, a.to, joinSecret)
	if !stop() && err == nil {
		err = ctx.Err()
	}
	if err != nil {
		_ = under.Close()
		return nil, err
	}

	watched.release(c)
	c.roundTrip = roundTrip
	return c, nil
}

func (a *attempt) noteResponse() {
	a.timer.Step()
	if !notify.Closed(a.answered) {
		a.delay = a.timer.Elapsed()
		close(a.answered)
	}
}

func (t *TCP) dialSocket(ctx context.Context, addr string) (net.Conn, error) {
	if t.cfg.Dialer == nil {
		// Addresses also come from peers, so local sockets are reached only on request.
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	}

	network := "tcp"
	if netaddr.IsSocket(addr) {
		network = "unix"
	}
	raw, err := t.cfg.Dialer(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	return t.asSocket(raw), nil
}
