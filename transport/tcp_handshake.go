package transport

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
)

// sendHandshake writes a handshake message and, with a join secret, adds it to the transcript.
func (c *conn) sendHandshake(kind handshakeKind, body []byte) error {
	b := appendHandshake(nil, c.offered, kind, c.lane, body)
	if c.auth != nil {
		c.auth.transcript = append(c.auth.transcript, b...)
	}
	_, err := c.wire.Write(b)
	return err
}

// recvHandshake reads a handshake message of one of the given kinds. It returns a
// *HandshakeError for a refusal or an incompatible version, and errFormat for an unexpected
// message.
func (c *conn) recvHandshake(kinds ...handshakeKind) (handshakeHeader, []byte, error) {
	g, body, err := readHandshake(c.br)
	switch {
	case err != nil:
		return g, nil, err
	case !g.compatible():
		return g, nil, &HandshakeError{Reason: RefusedVersion}
	case c.dialed && g.kind == msgRefuse && len(body) == 1:
		return g, nil, &HandshakeError{Reason: Refusal(body[0])}
	case !slices.Contains(kinds, g.kind):
		return g, nil, fmt.Errorf("%w: handshake message kind %d", errFormat, g.kind)
	}

	if c.auth != nil && !c.auth.note(g, body) {
		return g, nil, fmt.Errorf("%w: version or connection type changed during the handshake", errFormat)
	}
	return g, body, nil
}

func (c *conn) recvHandshakeSized(kind handshakeKind, size int) ([]byte, error) {
	g, body, err := c.recvHandshake(kind)
	if err == nil && len(body) != size {
		err = fmt.Errorf("%w: %d bytes in handshake message kind %d", errFormat, len(body), g.kind)
	}
	return body, err
}

// initAuth sets up the authenticator if there is a join secret, and asks to encrypt a connection
// without TLS. Any TLS handshake must be complete.
func (c *conn) initAuth(secret []byte) error {
	if secret == nil {
		return nil
	}
	c.auth = newAuthenticator(secret, c.t.self.Load().Cluster)

	if !c.encrypted() {
		c.offered = encryptingVersion
		return nil
	}
	if err := c.auth.bind(c.wire.(*tls.Conn)); err != nil {
		return fmt.Errorf("bind the join secret to TLS: %w", err)
	}
	return nil
}

// readIdentity verifies and accepts the peer's identity from a handshake message.
func (c *conn) readIdentity(label string, body []byte) error {
	body, err := c.auth.open(label, body)
	if err != nil {
		return &HandshakeError{Reason: RefusedSecret, Err: err}
	}
	peer, err := decodePeer(body)
	if err != nil {
		return err
	}
	return c.accept(peer)
}

// accept checks the peer's identity and records it.
func (c *conn) accept(p Peer) error {
	// Only a member has an address or opens connections other than for calls. A member may have
	// tried a former secret of the members that now belongs to a client. The refusal makes it
	// try its next secret.
	p.User = c.proof.user(p.Name)
	if p.User != "" && (p.Addr != "" || c.lane != laneCalls) {
		return &HandshakeError{Addr: p.Addr, Reason: RefusedName, Err: fmt.Errorf("%w: user %q", errNotMember, p.User)}
	}

	r := c.checkPeer(p)
	if r == RefusedClone {
		c.t.noteClone(p, c.t.self.Load().Process)
	}
	if r != 0 {
		return &HandshakeError{Addr: p.Addr, Reason: r, Err: described(p)}
	}

	c.peer.Store(&p)
	return nil
}

// checkPeer applies Admit, and checks that the peer's name matches its certificate and the
// dialed address. The peer's name and node ID must not change once known.
func (c *conn) checkPeer(p Peer) Refusal {
	r := Admit(c.t.self.Load().Identity, p.Identity)
	switch known := c.peer.Load(); {
	case r != 0:
		return r
	case !c.proof.certifies(p.Name):
		return RefusedName
	case c.expected != "" && p.Name != c.expected:
		return RefusedName
	case known != nil && (p.Name != known.Name || (known.Node != 0 && p.Node != known.Node)):
		return RefusedName
	}
	return 0
}

// described returns the peer's claimed identity as an error detail, or nil if it has no name.
func described(p Peer) error {
	if p.Name == "" {
		return nil
	}
	return fmt.Errorf("peer identifies as %q in cluster %q", p.Name, p.Cluster)
}

// handshakeTLS fails the handshake if a callback of the host's tls.Config panics.
func (t *TCP) handshakeTLS(ctx context.Context, tc *tls.Conn) (err error) {
	defer guarded{log: t.cfg.Logger}.recovered("TLS handshake", &err)
	return tc.HandshakeContext(ctx)
}

// handshakeInbound runs the acceptor's handshake. A peer that uses another protocol gets no
// response.
func (t *TCP) handshakeInbound(under net.Conn) (*conn, error) {
	c := t.newConn(under, under)
	if cfg := c.serverTLS(); cfg != nil {
		tc := tls.Server(under, cfg)
		if err := t.handshakeTLS(t.ctx, tc); err != nil {
			c.cancel(err)
			return nil, fmt.Errorf("TLS: %w", err)
		}
		c.wire = tc
	}

	c.out = new(sendQueue)
	c.out.init(t.cfg.QueueBytes.Answers)

	err := c.admitInbound()
	var refused *HandshakeError
	if errors.As(err, &refused) {
		_ = c.sendHandshake(msgRefuse, []byte{byte(refused.Reason.Told())}) // the connection is closed either way
	}
	return c, err
}

// admitInbound runs the acceptor's handshake after TLS: the join secret, then the identities.
func (c *conn) admitInbound() error {
	secrets := c.t.currentSecrets()
	if len(secrets) > 0 {
		// The dialer's secret is not known yet. challenge replaces the key with the one that it proves.
		if err := c.initAuth(secrets[0].value); err != nil {
			return err
		}
	}

	g, body, err := c.recvHandshake(msgHello, msgKnock)
	if err != nil {
		return err
	}
	c.lane = g.lane

	knocked := g.kind == msgKnock
	needsSecret := c.auth != nil
	if knocked != needsSecret {
		why := errNoProof
		if knocked {
			why = errNoSecret
		}
		return &HandshakeError{Reason: RefusedSecret, Err: why}
	}
	if needsSecret {
		if len(body) != nonceSize {
			return fmt.Errorf("%w: nonce of %d bytes", errFormat, len(body))
		}
		if err := c.checkEncrypts(); err != nil {
			return err
		}
		if err := c.challenge(secrets); err != nil {
			return err
		}
		if _, body, err = c.recvHandshake(msgHello); err != nil {
			return err
		}
	}

	if c.lane == laneStream {
		c.out.budget = c.t.cfg.QueueBytes.Stream
	}

	if err := c.readIdentity(labelHello, body); err != nil {
		return err
	}

	peer := c.peer.Load()
	c.intake.fromClient = isClient(peer, c.lane)
	if peer.User != "" {
		if c.quota = c.t.openQuota(peer.User, peer.Process); c.quota == nil {
			return &HandshakeError{Reason: RefusedBusy, Err: fmt.Errorf("user %q", peer.User)}
		}
	}
	if err := c.t.roster.enter(c); err != nil {
		return err
	}

	err = c.sendHandshake(msgWelcome, c.auth.sign(labelWelcome, c.t.self.Load().encoded))
	c.auth = nil
	if err != nil {
		return fmt.Errorf("%w: %w", errGone, err)
	}
	return nil
}

// errGone means that a dialer has hung up after it was admitted, as when its node stops. That is no refusal.
var errGone = errors.New("transport: the dialer has gone")

var (
	errNoProof  = errors.New("peer offered no join secret, but this node requires one")
	errNoSecret = errors.New("peer offered a join secret, but this node has none")
)

// handshakeOutbound runs the dialer's handshake.
func (t *TCP) handshakeOutbound(ctx context.Context, under net.Conn, to linkTo, joinSecret secret) (*conn, error) {
	c := t.newConn(under, under)
	addr := to.addr
	c.lane = to.lane
	c.dialed = true
	c.proof.secret = joinSecret
	if t.cfg.PeerName != nil && !to.anyName {
		c.expected = t.cfg.PeerName(addr)
	}

	if err := c.admitOutbound(ctx, addr); err != nil {
		c.cancel(err)
		return nil, handshakeError(addr, err)
	}
	return c, nil
}

// admitOutbound runs the dialer's handshakes in order: TLS, the join secret, then the identities.
func (c *conn) admitOutbound(ctx context.Context, addr string) error {
	if cfg := c.clientTLS(addr); cfg != nil {
		tc := tls.Client(c.under, cfg)
		if err := c.t.handshakeTLS(ctx, tc); err != nil {
			if ctx.Err() != nil || isBroken(err) {
				return err
			}
			return &HandshakeError{Reason: RefusedTLS, Err: err}
		}
		c.wire = tc
	}

	if err := c.initAuth(c.proof.secret.value); err != nil {
		return err
	}
	if c.auth != nil {
		if err := c.knock(ctx); err != nil {
			return err
		}
	}

	c.sentIdentity = c.t.self.Load()
	if err := c.sendHandshake(msgHello, c.auth.sign(labelHello, c.sentIdentity.encoded)); err != nil {
		return err
	}

	_, body, err := c.recvHandshake(msgWelcome)
	if err != nil {
		return err
	}
	err = c.readIdentity(labelWelcome, body)
	c.auth = nil
	return err
}

// handshakeError converts a failed outbound handshake to the error that callers see.
func handshakeError(addr string, err error) error {
	var refused *HandshakeError
	switch {
	case errors.As(err, &refused):
		refused.Addr = addr
		return refused
	case errors.Is(err, errFormat):
		return &HandshakeError{Addr: addr, Reason: RefusedProtocol, Err: err}
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return fmt.Errorf("peer hung up during the handshake: %w", err)
	case isAlert(err):
		return &HandshakeError{Addr: addr, Reason: RefusedTLS, Err: err}
	}
	return err
}

// isAlert reports whether err is a TLS alert. In TLS 1.3, a client learns only after its own
// handshake that the server rejected its certificate.
func isAlert(err error) bool {
	var op *net.OpError
	return errors.As(err, &op) && op.Op == "remote error"
}

// isUnfinished reports whether an inbound handshake has failed for a reason that a peer with valid credentials meets
// too, as when thousands of clients return at once.
func isUnfinished(err error) bool {
	if refused, ok := errors.AsType[*HandshakeError](err); ok {
		return refused.Reason == RefusedBusy
	}
	return errors.Is(err, errTooSlow) || errors.Is(err, errTooManyHandshakes) || errors.Is(err, io.ErrClosedPipe) || isBroken(err)
}

// isBroken reports whether a handshake has only lost its connection, as when a crowded peer evicts it.
func isBroken(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	failedIO := ok && (op.Op == "read" || op.Op == "write")
	return failedIO || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, net.ErrClosed)
}
