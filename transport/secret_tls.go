package transport

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
)

// A join secret encrypts its connection. Both sides offer encryptingVersion, and start TLS 1.3 after the challenge.
// The certificate of that session proves nothing. The MACs that follow authenticate it, because they are bound to its
// keys. A peer that offers only version 1 is refused, so no party can make the two fall back to clear text.
//
// A connection that has the transport's own TLS needs no second session. Its MACs are bound to the first one, which
// must therefore reach the peer itself. The TLS of a host's Dialer and Listener, such as HTTPS, does not count, because
// it may end at a proxy.

// encrypted reports whether the transport has a TLS session on the connection.
func (c *conn) encrypted() bool {
	_, ok := c.wire.(*tls.Conn) // a host's own *tls.Conn is wrapped; see asSocket
	return ok
}

var errCannotEncrypt = errors.New("the peer cannot encrypt with the secret: if it runs release 0.13.0 or older, upgrade it")

// checkEncrypts refuses a connection that would stay in clear text. The peer's first message must have arrived.
func (c *conn) checkEncrypts() error {
	if !c.encrypted() && c.auth.first.newest < encryptingVersion {
		return &HandshakeError{Reason: RefusedVersion, Err: errCannotEncrypt}
	}
	return nil
}

// encrypt starts TLS unless the connection has it, and binds the MACs to the session.
func (c *conn) encrypt(ctx context.Context) error {
	if c.encrypted() {
		return nil
	}
	if c.br.Buffered() > 0 { // these bytes would later be read as if TLS had protected them
		return fmt.Errorf("%w: data before TLS", errFormat)
	}

	cfg := &tls.Config{
		MinVersion:             tls.VersionTLS13,
		SessionTicketsDisabled: true,
		InsecureSkipVerify:     true, // the MACs authenticate the session
		GetCertificate:         func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return c.t.anonymous() },
	}
	var session *tls.Conn
	if c.dialed {
		session = tls.Client(c.wire, cfg)
	} else {
		session = tls.Server(c.wire, cfg)
	}
	if err := session.HandshakeContext(ctx); err != nil {
		return fmt.Errorf("start the join secret's encryption: %w", err)
	}

	c.wire = session
	return c.auth.bind(session)
}

// newAnonymousCertificate returns a self-signed certificate without a name. TLS requires the acceptor to present one.
func newAnonymousCertificate() (*tls.Certificate, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}

	blank := new(x509.Certificate)
	der, err := x509.CreateCertificate(rand.Reader, blank, blank, key.Public(), key)
	if err != nil {
		return nil, err
	}
	return &tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key}, nil
}
