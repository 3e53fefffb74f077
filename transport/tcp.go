package transport

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/network/quiet"
)

// TCP is a Transport over TCP, or over the connections of a custom Dialer and Listener. Each
// connection carries one kind of traffic from the dialing side to one peer. The package comment
// describes its goroutines.
type TCP struct {
	cfg      *TCPConfig  // a pointer, so that fmt does not follow it as far as the private keys
	refusals *refusalLog // inbound rejections
	notices  *refusalLog // local problems; separate so that a flood cannot suppress them
	roster   roster
	keys     *keyring // nil unless cfg.TLS is set; set before self
	secrets  secretStore
	accounts accounts
	requests requestPool
	ctx      context.Context // canceled when Close is called
	cancel   context.CancelFunc
	self     atomic.Pointer[self] // nil before Start
	addr     atomic.Pointer[string]
	callIDs  atomic.Uint64
	stats    counters

	anonymous func() (*tls.Certificate, error) // for the sessions of a join secret; made at its first use

	slowPaths  slowPaths
	rejections rejections

	randMu sync.Mutex // guards cfg.Rand

	// links is read for every frame and written once per peer and kind of traffic.
	links struct {
		sync.RWMutex
		m map[linkTo]*link
	}

	mu struct {
		sync.Mutex
		closed   bool
		h        guarded
		listener net.Listener
		conns    map[*conn]struct{}
	}
	wg sync.WaitGroup
	// hostCloses has a channel as key for each hostConn that is closing.
	hostCloses sync.Map
}

// NewTCP validates cfg and returns a transport. It does nothing until Start is called.
func NewTCP(cfg TCPConfig) (*TCP, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, err
	}

	t := &TCP{cfg: new(cfg), refusals: newRefusalLog(cfg.Logger), notices: newRefusalLog(cfg.Logger)}
	t.anonymous = sync.OnceValues(newAnonymousCertificate)
	t.roster = roster{t: t, byNode: make(map[nodeName]*presence)}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	t.links.m = make(map[linkTo]*link)
	t.mu.conns = make(map[*conn]struct{})
	if cfg.Secret != nil {
		t.secrets.current.Store(&[]secret{{value: bytes.Clone(cfg.Secret)}})
		t.cfg.Secret = nil // fmt can print t.cfg, but not what an atomic pointer refers to
	}
	t.accounts.byUser = make(map[string]*account)
	t.requests.init(t.cfg)

	addr := cfg.Advertise
	if addr == "" && cfg.Listener != nil {
		addr = cfg.Listener.Addr().String()
	}
	if addr == "" {
		addr = cfg.Listen
	}
	t.addr.Store(&addr)
	return t, nil
}

// Start implements Transport. It wraps any error from listening.
func (t *TCP) Start(id Identity, h Handler) error {
	if err := id.Validate(); err != nil {
		return err
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.closed {
		return ErrClosed
	}
	if t.self.Load() != nil {
		return errStarted
	}

	if t.cfg.TLS != nil {
		var err error
		if t.keys, err = newKeyring(t, id.Name); err != nil {
			return err
		}
	}
	if err := t.loadSecrets(); err != nil {
		return err
	}

	ln := t.cfg.Listener
	if ln == nil && t.cfg.Listen != "" {
		var err error
		if ln, err = (&net.ListenConfig{}).Listen(t.ctx, "tcp", t.cfg.Listen); err != nil {
			return fmt.Errorf("transport: listen: %w", err)
		}
		if t.cfg.Advertise == "" {
			addr := ln.Addr().String()
			t.addr.Store(&addr)
		}
	}

	t.mu.h = guarded{h: h, log: t.cfg.Logger}
	t.mu.listener = ln
	t.self.Store(newSelf(t.Addr(), id))

	if ln != nil {
		t.wg.Go(func() { t.accept(ln) })
	}
	var mode *quiet.Mode
	if holder, ok := h.(quiet.Holder); ok {
		mode = holder.QuietMode()
	}
	t.wg.Go(func() { t.watch(mode) })
	if t.keys != nil || t.cfg.LoadSecrets != nil {
		t.wg.Go(t.review)
	}
	return nil
}

// SetIdentity implements Transport.
func (t *TCP) SetIdentity(id Identity) {
	if id.Validate() != nil || t.self.Load() == nil {
		return
	}
	t.self.Store(newSelf(t.Addr(), id))
	for _, c := range t.openConns() {
		c.recheckPeer()
	}
}

// Addr implements Transport.
func (t *TCP) Addr() string { return *t.addr.Load() }

// Stats implements Transport.
func (t *TCP) Stats() Stats { return t.stats.snapshot() }

// Close implements Transport. It waits for a custom Dialer and Listener, but at most 100 ms for
// the methods of their connections.
func (t *TCP) Close() error {
	t.mu.Lock()
	first := !t.mu.closed
	t.mu.closed = true
	ln := t.mu.listener
	t.mu.Unlock()

	var err error
	if first {
		t.cancel()
		for _, l := range t.allLinks() {
			l.q.close()
		}
		for _, c := range t.openConns() {
			c.close(ErrClosed)
		}

		// The listener comes last, because a host's may wait for its connections.
		if ln == nil {
			ln = t.cfg.Listener // Start was not called
		}
		if ln != nil {
			err = ln.Close()
		}
	}

	t.wg.Wait()
	t.awaitHostCloses()
	if first {
		for _, l := range t.allLinks() {
			l.lose(ErrClosed) // items queued while no goroutine was running
		}
	}
	return err
}

// spawn starts a goroutine that Close waits for. It returns false after Close.
func (t *TCP) spawn(f func()) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.closed {
		return false
	}
	t.wg.Go(f)
	return true
}

func (t *TCP) handler() guarded {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.mu.h
}

func (t *TCP) openConns() []*conn {
	t.mu.Lock()
	defer t.mu.Unlock()
	conns := make([]*conn, 0, len(t.mu.conns))
	for c := range t.mu.conns {
		conns = append(conns, c)
	}
	return conns
}

func (t *TCP) allLinks() []*link {
	t.links.RLock()
	defer t.links.RUnlock()
	links := make([]*link, 0, len(t.links.m))
	for _, l := range t.links.m {
		links = append(links, l)
	}
	return links
}

// track registers c for timeout checks and for closing by Close. It returns false if c or the
// transport is closed.
func (t *TCP) track(c *conn) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.closed || c.closed() {
		return false
	}
	t.mu.conns[c] = struct{}{}
	return true
}

func (t *TCP) untrack(c *conn) {
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.mu.conns, c)
}

// watch sends pings and closes connections that are silent, stuck or idle.
func (t *TCP) watch(mode *quiet.Mode) {
	ticker := time.NewTicker(t.cfg.KeepAlive)
	defer ticker.Stop()

	for {
		select {
		case <-t.ctx.Done():
			return
		case <-ticker.C:
		}

		depth := mode.Depth()
		for _, c := range t.openConns() {
			c.tick(depth)
			if c.becameOverdue() {
				mode.NoteOverdue(c.link.addr)
			}
		}
		t.pruneLinks()
	}
}

// jitter returns a random duration between d/2 and d.
func (t *TCP) jitter(d time.Duration) time.Duration {
	t.randMu.Lock()
	defer t.randMu.Unlock()
	return d - time.Duration(t.cfg.Rand()%uint64(d/2+1))
}

// Send implements Transport.
func (t *TCP) Send(to string, class Class, frame []byte) {
	if class >= NumClasses {
		return
	}

	sendable := len(frame) <= t.cfg.MaxFrame && t.self.Load() != nil
	if sendable && t.link(linkTo{addr: to, lane: lane(class)}).offer(item{kind: frameMessage, body: frame}) {
		return
	}
	t.stats.classes[class].dropped.add(1, len(frame))
}

// Call implements Transport.
func (t *TCP) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	needs := NeedsOf(ctx)
	needs.SeparatesBulk()
	fail := func(kind, cause error) ([]byte, error) { return nil, callError(kind, to, method, cause) }
	if err := checkRequest(method, req, t.cfg.MaxFrame); err != nil {
		return fail(ErrUnreachable, err)
	}

	ctx, cancel := withCallTimeout(ctx)
	defer cancel()
	if err := t.ended(ctx); err != nil {
		return fail(ErrUnreachable, err)
	}

	t.stats.calls.Add(1)
	return t.callVia(ctx, to, method, req, needs)
}

// call sends a request over the link and waits for its response.
func (l *link) call(ctx context.Context, method string, req []byte) ([]byte, error) {
	t := l.t
	fail := func(kind, cause error) ([]byte, error) { return nil, callError(kind, l.addr, method, cause) }

	if l.up.Load() {
		NeedsOf(ctx).NoteRoundTrip(time.Duration(l.roundTrip.Load()))
	}

	c := l.begin(ctx, len(req))
	prefix := appendRequest(make([]byte, 0, 17+len(method)), c.id, remainingAt(ctx, c.began), method)
	if !l.offer(item{kind: frameRequest, prefix: prefix, body: req, call: c}) {
		l.finish(c.id)
		if err := t.ended(ctx); err != nil {
			return fail(ErrUnreachable, err)
		}
		return fail(ErrUnreachable, errQueueFull)
	}

	select {
	case <-c.done:
	case <-ctx.Done():
		// Only a request that was never written is known not to have been executed.
		if l.giveUp(c) {
			return fail(ErrUnreachable, ctx.Err())
		}
		if l.finish(c.id) != nil {
			l.offer(item{kind: frameCancel, prefix: appendID(nil, c.id)})
			return fail(ErrInterrupted, ctx.Err())
		}
		<-c.done // the response arrived concurrently
	}

	if c.kind != nil {
		return fail(c.kind, c.err)
	}
	return c.resp, c.err
}

var (
	errQueueFull  = errors.New("send queue is full")
	errNotStarted = errors.New("transport not started")
)

// ended returns an error if the transport is not running or ctx is done.
func (t *TCP) ended(ctx context.Context) error {
	switch {
	case t.ctx.Err() != nil:
		return ErrClosed
	case t.self.Load() == nil:
		return errNotStarted
	}
	return ctx.Err()
}

// noteRefusal logs and counts an inbound handshake that has failed.
func (t *TCP) noteRefusal(remote net.Addr, err error) {
	if isUnfinished(err) {
		t.stats.unfinished.Add(1)
	} else {
		t.stats.refused.Add(1)
	}
	t.refusals.note(hostOf(remote), "refused a connection", zap.Error(err))
}
