// Package credwatch reports the problems of a node's own credentials: certificates that run out, reloads that
// keep failing, a port that needs none, and peers whose traffic a secret does not encrypt.
//
// It never calls the host's TLS.Load or LoadSecrets on its own, but observes the transport's calls. It reads the
// files of TLS itself, and drives the reloads of the API's credentials.
package credwatch

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/health/problem"
	"github.com/stelelog/stele/internal/text/textfile"
	"github.com/stelelog/stele/transport"
)

// interval is the time between two checks.
const interval = 15 * time.Second

// Config holds a node's settings of the same names.
type Config struct {
	Name                 string
	Client               bool // the node accepts no connections
	TLS                  *transport.TLS
	LoadSecrets          func() (transport.Secrets, error)
	ServerTLS, ClientTLS *tls.Config
}

// A PublicError is an error of LoadSecrets whose text holds no secret. The texts of all others stay in the log.
type PublicError struct{ Err error }

func (e *PublicError) Error() string { return e.Err.Error() }

// Unwrap returns the cause.
func (e *PublicError) Unwrap() error { return e.Err }

// A Watch monitors the credentials of one node.
type Watch struct {
	// TLS and LoadSecrets replace those of the Config, for the transport.
	TLS         *transport.TLS
	LoadSecrets func() (transport.Secrets, error)

	cfg     Config
	current *bundle       // in use; owned by the one caller of adopt
	added   chan struct{} // signals a new extraCredential

	mu             sync.Mutex // guards the rest, and is not held while host code runs
	validities     []validity
	loading        bool // TLS.Load is running
	certs, secrets streak
	extras         []*extraCredential
}

// New returns a Watch, which reports nothing until Run.
func New(cfg Config) *Watch {
	w := &Watch{cfg: cfg, TLS: cfg.TLS, validities: staticValidities(cfg, time.Now()), added: make(chan struct{}, 1)}
	if cfg.TLS != nil && cfg.TLS.ClientCAFile != "" {
		w.addExtra(func() ([]validity, error) { return clientAuthority(cfg.TLS.ClientCAFile), nil })
	}

	if cfg.TLS != nil && cfg.TLS.Load != nil {
		w.TLS = new(*cfg.TLS)
		w.TLS.Load = w.load
	}
	if cfg.LoadSecrets != nil {
		w.LoadSecrets = w.loadSecrets
	}
	return w
}

// staticValidities returns the validity periods of the certificates in ServerTLS and ClientTLS, unless callbacks replace them.
func staticValidities(cfg Config, now time.Time) (validities []validity) {
	server := cfg.ServerTLS
	client := cfg.ClientTLS
	if server == nil || client == nil {
		return nil
	}

	add := func(source string, certs []tls.Certificate, roots *x509.CertPool) {
		for _, cert := range certs {
			b := &bundle{source: source, roots: roots}
			if b.parse(cert) == nil { // otherwise no handshake succeeds
				validities = append(validities, b.validities(now)...)
			}
		}
	}

	if !cfg.Client && server.GetCertificate == nil && server.GetConfigForClient == nil {
		add("ServerTLS", server.Certificates, client.RootCAs)
	}
	if client.GetClientCertificate == nil {
		add("ClientTLS", client.Certificates, cmp.Or(server.ClientCAs, client.RootCAs))
	}
	return validities
}

func (b *bundle) parse(cert tls.Certificate) (err error) {
	b.chain, err = x509.ParseCertificates(slices.Concat(cert.Certificate...))
	if err == nil && len(b.chain) == 0 {
		err = errors.New("there is no certificate")
	}
	return err
}

// Run keeps the problems in the list up to date until ctx ends.
func (w *Watch) Run(ctx context.Context, list *problem.List) {
	if w.TLS == nil && w.LoadSecrets == nil && w.cfg.ClientTLS == nil {
		select {
		case <-w.added:
		case <-ctx.Done():
			return
		}
	}

	expired := list.Track(problem.CertificateExpired)
	expiring := list.Track(problem.CertificateExpiring)
	invalid := list.Track(problem.CredentialsInvalid)
	defer expired.End()
	defer expiring.End()
	defer invalid.End()

	for {
		if w.TLS != nil && w.TLS.Load == nil {
			w.noteCerts(w.readFiles())
		}
		extraValidities, failure := w.reloadExtras()

		w.mu.Lock()
		now := time.Now()
		at := now
		if w.TLS != nil && !w.loading && w.certs.err == nil {
			at = w.certs.last // without connections Load is not called, and its next result may be a renewed one
		}
		ended, ending := expiry(w.validities, at)
		failure = errors.Join(w.certs.failure(), w.secrets.failure(), failure)
		w.mu.Unlock()

		alsoEnded, alsoEnding := expiry(extraValidities, now)
		report(expired, cmp.Or(ended, alsoEnded))
		report(expiring, cmp.Or(ending, alsoEnding))
		report(invalid, failure)

		if clock.Sleep(ctx, interval, w.added) != nil {
			return
		}
	}
}

func report(t *problem.Tracker, err error) {
	if err == nil {
		t.End()
		return
	}
	t.Fail(problem.Subject{}, err)
}

func (w *Watch) noteCerts(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.loading = false
	w.certs.note(err, time.Now())
}

func (w *Watch) load() (tls.Certificate, *x509.CertPool, error) {
	w.mu.Lock()
	w.loading = true
	w.mu.Unlock()

	cert, roots, err := w.cfg.TLS.Load()
	if err != nil {
		w.noteCerts(errors.New("TLS.Load fails; the node's log has its error"))
	} else {
		w.noteCerts(w.adopt(&bundle{source: "TLS.Load", roots: roots}, cert))
	}
	return cert, roots, err
}

func (w *Watch) loadSecrets() (transport.Secrets, error) {
	secrets, err := w.cfg.LoadSecrets()

	var failure error
	public, isPublic := errors.AsType[*PublicError](err)
	switch {
	case isPublic:
		failure = public
	case err != nil:
		failure = errors.New("LoadSecrets fails; the node's log has its error")
	case w.try(transport.TCPConfig{LoadSecrets: func() (transport.Secrets, error) { return secrets, nil }}) != nil:
		failure = errors.New("the new secrets are invalid; the node's log says why")
	}

	w.mu.Lock()
	defer w.mu.Unlock()
	w.secrets.note(failure, time.Now())
	return secrets, err
}

func (w *Watch) readFiles() error {
	var files [3][]byte
	for i, path := range []string{w.TLS.CertFile, w.TLS.KeyFile, w.TLS.CAFile} {
		var err error
		files[i], err = textfile.ReadPEM(path)
		if err != nil {
			return err
		}
	}

	b := &bundle{source: fmt.Sprintf("TLS.CertFile %q", w.TLS.CertFile), roots: x509.NewCertPool()}
	cert, err := tls.X509KeyPair(files[0], files[1])
	if err != nil {
		return fmt.Errorf("%s with KeyFile %q: %w", b.source, w.TLS.KeyFile, err)
	}

	b.listed = textfile.Certificates(files[2])
	for _, ca := range b.listed {
		b.roots.AddCert(ca)
	}
	if len(b.listed) == 0 {
		return fmt.Errorf("TLS.CAFile %q contains no certificate", w.TLS.CAFile)
	}
	return w.adopt(b, cert)
}

// adopt completes b with cert, and records it as the bundle in use unless the transport refuses it.
func (w *Watch) adopt(b *bundle, cert tls.Certificate) error {
	if err := b.parse(cert); err != nil {
		return fmt.Errorf("%s: %w", b.source, err)
	}

	old := w.current
	now := time.Now()
	same := old != nil && slices.EqualFunc(old.chain, b.chain, (*x509.Certificate).Equal) && old.roots.Equal(b.roots)
	if same && now.After(b.chain[0].NotAfter) {
		return nil // reported as an expired certificate, not as a failed reload
	}

	load := func() (tls.Certificate, *x509.CertPool, error) { return cert, b.roots, nil }
	err := w.try(transport.TCPConfig{TLS: &transport.TLS{Load: load, ClientCAFile: w.TLS.ClientCAFile}})
	refusal, refused := errors.AsType[*transport.TLSError](err)
	switch {
	case refused && refusal.Field == "Load":
		return fmt.Errorf("%s: %w", b.source, refusal.Err)
	case err != nil || same:
		return err
	case old == nil || (old.chain[0].Equal(b.chain[0]) && !old.roots.Equal(b.roots)): // a change of trust always takes effect
	case now.Before(b.chain[0].NotBefore):
		return fmt.Errorf("%s: the certificate is not valid before %v", b.source, b.chain[0].NotBefore)
	case old.trusted(now) && !b.trusted(now):
		return fmt.Errorf("%s: the certificate does not verify against this node's authorities, for both server and client authentication",
			b.source)
	}

	w.current = b
	validities := b.validities(now)
	w.mu.Lock()
	defer w.mu.Unlock()
	w.validities = validities
	return nil
}

func (b *bundle) trusted(now time.Time) bool {
	return len(b.verify(now, x509.ExtKeyUsageServerAuth)) > 0 && len(b.verify(now, x509.ExtKeyUsageClientAuth)) > 0
}

// try applies the transport's own checks to credentials, by starting one that neither listens nor dials.
func (w *Watch) try(cfg transport.TCPConfig) error {
	t, err := transport.NewTCP(cfg)
	if err != nil {
		return err
	}
	err = t.Start(transport.Identity{Cluster: "stele", Name: w.cfg.Name}, nil)
	return errors.Join(err, t.Close())
}
