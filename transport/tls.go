package transport

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele/internal/text/textfile"
)

// TLS configures mutual TLS 1.3 or later between the nodes of a cluster. Each side presents a
// certificate that is signed by a CA that the other trusts and that has the node's exact name
// among its DNS names. The certificate thus authenticates the node name, and dialing a member's
// address reaches that member or fails. Host names, IP addresses and wildcards in certificates
// are ignored. If a certificate has extended key usages, they must include both server and
// client authentication, or only the latter for a node that does not listen.
//
// Certificates do not contain the cluster name. To keep clusters apart, give each its own CA or
// join secret.
//
// Certificates and CAs are reloaded without a restart, at most once a second, when a connection
// is made, and every 30 s while any is open. A connection then ends if its peer's CA was removed,
// or if its peer is a client whose certificate has expired.
//
// If a reload fails, the previous credentials stay in use and an error is logged once a minute.
// It fails if a file is corrupt, the key does not match, or the certificate is for another
// node, has expired, is not yet valid, lacks a key usage, or no longer verifies against the
// node's own CAs.
type TLS struct {
	// CertFile holds the node's certificate and any intermediates, KeyFile its private key, and
	// CAFile the CA certificates trusted for peers. The files are PEM, in UTF-8 or UTF-16.
	CertFile, KeyFile, CAFile string
	// ClientCAFile, if set, holds the CA certificates that sign the certificates of clients. Such
	// a peer's name is its Peer.User. The CAs must not be, or be signed by, those of the members.
	ClientCAFile string
	// Load, if set, replaces CertFile, KeyFile and CAFile. It is not called
	// concurrently. The handshake that calls it waits, while others use its previous result.
	Load func() (tls.Certificate, *x509.CertPool, error)
}

// protocolName is the ALPN protocol. A client that does not offer it is not sent a certificate.
const protocolName = "stele/1"

// TLSError reports an unusable certificate, key or CA.
type TLSError struct {
	// Field names the field of TLS, and Value is its value.
	Field, Value string
	Err          error
}

func (e *TLSError) Error() string {
	return fmt.Sprintf("transport: TLS.%s is %q: %v", e.Field, e.Value, e.Err)
}

// Unwrap returns the cause.
func (e *TLSError) Unwrap() error { return e.Err }

// credentials is one loaded version of the certificate and CAs.
type credentials struct {
	cert  tls.Certificate
	roots *x509.CertPool
	files [3][]byte // file contents, for change detection

	clients    *x509.CertPool // nil without ClientCAFile
	clientFile []byte
}

// keyring holds the current credentials.
type keyring struct {
	t       *TCP
	cfg     TLS
	current atomic.Pointer[credentials]
	reloads throttle
}

// newKeyring loads the initial credentials.
func newKeyring(t *TCP, name string) (*keyring, error) {
	k := &keyring{t: t, cfg: *t.cfg.TLS}
	k.reloads.last = time.Now()
	c, err := k.load(nil, name)
	if err != nil {
		return nil, err
	}
	k.current.Store(c)
	return k, nil
}

// get returns the credentials for a new connection, reloading them if due.
func (k *keyring) get() *credentials {
	k.reloads.run(time.Now(), k.reload)
	return k.current.Load()
}

func (k *keyring) reload() {
	old := k.current.Load()
	c, err := k.load(old, k.t.self.Load().Name)
	switch {
	case err != nil:
		if k.t.notices.due("the node's own certificate") {
			k.t.cfg.Logger.Error("cannot use the new certificate; keeping the old one", zap.Error(err))
		}
	case c != old:
		k.current.Store(c)
		k.t.cfg.Logger.Info("new certificates are in use", zap.Strings("names", c.cert.Leaf.DNSNames), zap.Time("until", c.cert.Leaf.NotAfter))
	}
}

// load returns old if nothing changed. It compares contents, because modification times are too
// coarse to detect every change.
func (k *keyring) load(old *credentials, name string) (*credentials, error) {
	c := &credentials{}
	if path := k.cfg.ClientCAFile; path != "" {
		var err error
		if c.clientFile, err = textfile.ReadPEM(path); err != nil {
			return nil, &TLSError{"ClientCAFile", path, err}
		}
	}
	sameClients := old != nil && bytes.Equal(old.clientFile, c.clientFile)

	if k.cfg.Load != nil {
		var err error
		if c.cert, c.roots, err = k.callLoad(); err != nil {
			return nil, &TLSError{"Load", "a function", err}
		}
		if sameClients && slices.EqualFunc(old.cert.Certificate, c.cert.Certificate, bytes.Equal) && old.roots.Equal(c.roots) {
			return old, nil
		}
		return c, k.check(c, old, "Load", "a function", name)
	}

	for i, f := range k.cfg.files() {
		var err error
		if c.files[i], err = textfile.ReadPEM(f.path); err != nil {
			return nil, &TLSError{f.field, f.path, err}
		}
	}
	if sameClients && slices.EqualFunc(old.files[:], c.files[:], bytes.Equal) {
		return old, nil
	}

	var err error
	if c.cert, err = tls.X509KeyPair(c.files[0], c.files[1]); err != nil {
		return nil, &TLSError{"CertFile", k.cfg.CertFile, fmt.Errorf("with KeyFile %q: %w", k.cfg.KeyFile, err)}
	}
	c.roots = x509.NewCertPool()
	if !c.roots.AppendCertsFromPEM(c.files[2]) {
		return nil, &TLSError{"CAFile", k.cfg.CAFile, errors.New("file contains no certificate")}
	}
	return c, k.check(c, old, "CertFile", k.cfg.CertFile, name)
}

type tlsFile struct{ field, path string }

func (c *TLS) files() [3]tlsFile {
	return [3]tlsFile{{"CertFile", c.CertFile}, {"KeyFile", c.KeyFile}, {"CAFile", c.CAFile}}
}

// callLoad calls TLS.Load, recovering any panic, and checks its result.
func (k *keyring) callLoad() (cert tls.Certificate, roots *x509.CertPool, err error) {
	defer guarded{log: k.t.cfg.Logger}.recovered("TLS.Load", &err)
	cert, roots, err = k.cfg.Load()
	switch {
	case err != nil:
	case len(cert.Certificate) == 0 || cert.PrivateKey == nil:
		err = errors.New("it returned no certificate or no key")
	case roots == nil:
		err = errors.New("it returned no CA pool")
	}
	return cert, roots, err
}

// check rejects a certificate that no peer would accept from this node. old is nil at startup.
func (k *keyring) check(c, old *credentials, field, value, name string) error {
	if c.cert.Leaf == nil { // from TLS.Load, or with GODEBUG=x509keypairleaf=0
		var err error
		if c.cert.Leaf, err = x509.ParseCertificate(c.cert.Certificate[0]); err != nil {
			return &TLSError{field, value, err}
		}
	}
	switch leaf := c.cert.Leaf; {
	case !slices.Contains(leaf.DNSNames, name):
		return &TLSError{field, value, fmt.Errorf("the certificate is for the DNS names %q, want %q among them, the name of this node",
			leaf.DNSNames, name)}
	case k.t.cfg.Clock.Now().After(leaf.NotAfter):
		return &TLSError{field, value, fmt.Errorf("the certificate expired at %v", leaf.NotAfter)}
	}

	now := k.t.cfg.Clock.Now()
	err := c.checkUsage(k.t.cfg.Listen != "" || k.t.cfg.Listener != nil)
	if err == nil && old != nil {
		err = c.checkRenewal(old, now)
	}
	if err != nil {
		return &TLSError{field, value, err}
	}

	if path := k.cfg.ClientCAFile; path != "" {
		if err := c.parseClients(now); err != nil {
			return &TLSError{"ClientCAFile", path, err}
		}
	}

	if from := c.cert.Leaf.NotBefore; now.Before(from) {
		k.t.cfg.Logger.Warn("certificate is not valid yet; peers reject it until then", zap.Time("not_before", from))
	}
	return nil
}

// server returns the TLS configuration for accepted connections. Session tickets are disabled,
// so that each connection is verified against the current CAs.
func (k *keyring) server(peer *proof) *tls.Config {
	return &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		if !slices.Contains(hello.SupportedProtos, protocolName) {
			return nil, errors.New("client does not offer this protocol by ALPN")
		}
		cfg := k.config(peer, "", x509.ExtKeyUsageClientAuth)
		cfg.ClientAuth = tls.RequireAnyClientCert // VerifyConnection verifies it; this way CA names are not disclosed
		return cfg, nil
	}}
}

func (k *keyring) client(peer *proof, expected string) *tls.Config {
	cfg := k.config(peer, expected, x509.ExtKeyUsageServerAuth)
	// VerifyConnection verifies the certificate, by node name rather than host name. No server
	// name is sent, because it would be in the clear.
	cfg.InsecureSkipVerify = true
	return cfg
}

// config returns a TLS configuration that records the peer's certificate in peer.
func (k *keyring) config(peer *proof, expected string, usage x509.ExtKeyUsage) *tls.Config {
	c := k.get()
	now := k.t.cfg.Clock.Now
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		NextProtos:             []string{protocolName},
		Time:                   now,
		Certificates:           []tls.Certificate{c.cert},
		SessionTicketsDisabled: true,
		VerifyConnection: func(state tls.ConnectionState) (err error) {
			peer.chain = state.PeerCertificates
			peer.usage = usage
			peer.at = now()
			peer.verified = c
			if peer.client, err = c.verifyPeer(peer.chain, usage, peer.at); err != nil {
				return err
			}

			leaf := peer.chain[0]
			if expected != "" && !slices.Contains(leaf.DNSNames, expected) {
				return fmt.Errorf("reached a node whose certificate is for %q, not %q", leaf.DNSNames, expected)
			}
			return nil
		},
	}
}

// serverTLS returns the TLS configuration for accepted connections, or nil for plaintext.
func (c *conn) serverTLS() *tls.Config {
	if k := c.t.keys; k != nil {
		return k.server(c.proof)
	}
	return c.t.cfg.ServerTLS
}

func (c *conn) clientTLS(addr string) *tls.Config {
	if k := c.t.keys; k != nil {
		return k.client(c.proof, c.expected)
	}

	cfg := c.t.cfg.ClientTLS
	if cfg == nil || cfg.ServerName != "" {
		return cfg
	}

	// Default ServerName to the host, as tls.Dial does.
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		host = addr
	}
	cfg = cfg.Clone()
	cfg.ServerName = host
	return cfg
}
