package daemon

import (
	"bytes"
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"flag"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/command/certdir"
	"github.com/stelelog/stele/internal/command/cmdline"
	"github.com/stelelog/stele/internal/node/credwatch"
)

// securityFiles are the flags that name the credentials of a node and of its API.
type securityFiles struct {
	dir, cert, key, ca, secret, httpCert, httpKey, token *cmdline.File
}

// defineSecurity defines the security flags. The returned function applies them after parsing.
func (n *Flags) defineSecurity(f *flag.FlagSet) func() error {
	s := &securityFiles{
		dir: cmdline.FileFlag(f, "cert-dir",
			"this member's `directory` made by the cert command; sets up mutual TLS, client certificates, HTTPS and the API token"),
		cert:     cmdline.FileFlag(f, "tls-cert", "PEM `file` with the certificate for mutual TLS between nodes; its DNS names include -name"),
		key:      cmdline.FileFlag(f, "tls-key", "PEM `file` with the key of -tls-cert"),
		ca:       cmdline.FileFlag(f, "tls-ca", "PEM `file` with the authorities that sign the nodes' certificates"),
		secret:   cmdline.FileFlag(f, "secret-file", "`file` with a secret, the same on all nodes, that a node must know to connect"),
		httpCert: cmdline.FileFlag(f, "http-cert", "PEM `file` with a certificate; serves the API over HTTPS"),
		httpKey:  cmdline.FileFlag(f, "http-key", "PEM `file` with the key of -http-cert"),
		token:    cmdline.FileFlag(f, "api-token-file", "`file` with the bearer token that the API requires, except for /ready and /in-sync"),
	}
	f.BoolVar(&n.Admin.Insecure, "insecure", n.Admin.Insecure,
		"without a token, serve the whole API to everyone, instead of only probes and metrics")
	f.BoolVar(&n.Config.TrustNetwork, "trust-network", n.Config.TrustNetwork,
		"without TLS or a secret, accept nodes, clients and Kafka clients from other machines, all of which then have every right")
	hosts := f.String("http-hosts", strings.Join(n.Admin.Hosts, ","), "further domain `names` under which the API is served: name,...")
	return func() error {
		n.Admin.Hosts = cmdline.Split(*hosts)
		if err := s.complete(); err != nil {
			return err
		}
		return n.applySecurity(s)
	}
}

// complete checks the flags, and takes those that are not given from -cert-dir.
func (s *securityFiles) complete() error {
	switch {
	case s.dir.Given() && (s.cert.Given() || s.key.Given() || s.ca.Given()):
		return cmdline.Usagef("-cert-dir replaces -tls-cert, -tls-key and -tls-ca: give one or the other")
	case s.cert.Given() != s.key.Given() || s.cert.Given() != s.ca.Given():
		return cmdline.Usagef("-tls-cert, -tls-key and -tls-ca must be given together")
	case s.httpCert.Given() != s.httpKey.Given():
		return cmdline.Usagef("-http-cert and -http-key must be given together")
	case !s.dir.Given():
		return nil
	case certdir.IsRoot(s.dir.Path):
		return cmdline.Usagef("-cert-dir names the certificates of the whole cluster: give this node only %s",
			filepath.Join(s.dir.Path, string(certdir.Members), "NAME"))
	}
	s.cert = s.dir.In(certdir.CertFile)
	s.key = s.dir.In(certdir.KeyFile)
	s.ca = s.dir.In(certdir.CAFile)
	if !s.httpCert.Given() {
		s.httpCert = s.cert
		s.httpKey = s.key
	}
	if token := s.dir.In(certdir.TokenFile); !s.token.Given() && token.Exists() {
		s.token = token
	}
	return nil
}

func (n *Flags) applySecurity(s *securityFiles) error {
	if s.cert.Given() {
		n.Config.TLS = &stele.TLS{CertFile: s.cert.Path, KeyFile: s.key.Path, CAFile: s.ca.Path}
	}
	if clients := s.dir.In(certdir.ClientCAFile); s.dir.Given() && clients.Exists() {
		n.Config.TLS.ClientCAFile = clients.Path
	}

	secret, err := s.secret.Secret()
	if err != nil {
		return err
	}
	if secret != "" && n.Config.LoadSecrets != nil {
		n.Config.Secret = []byte(secret) // Open refuses the two together
	} else if secret != "" {
		n.Config.Secret = nil
		n.Config.LoadSecrets = reloadSecret(s.secret, secret)
	}

	token, err := s.token.Secret()
	if err != nil {
		return err
	}
	n.Admin.Token = cmp.Or(token, n.Admin.Token)
	n.tokenFile = s.token
	n.Admin.Insecure = n.Admin.Insecure && n.Admin.Token == "" && n.Admin.Authenticate == nil

	if !s.httpCert.Given() {
		return nil
	}
	n.apiCert = &apiCert{certFile: s.httpCert, keyFile: s.httpKey}
	if _, err := n.apiCert.load(time.Now()); err != nil {
		return err
	}
	n.TLS = &tls.Config{GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return n.apiCert.current.Load(), nil }}
	if s.dir.Given() {
		n.Admin.Hosts = append(n.Admin.Hosts, n.apiCert.current.Load().Leaf.DNSNames...)
	}
	return nil
}

// reloadSecret returns the LoadSecrets of -secret-file. The first secret stays valid, so that the files of a
// cluster can change one by one.
func reloadSecret(file *cmdline.File, first string) func() (stele.Secrets, error) {
	return func() (s stele.Secrets, err error) {
		secret, err := file.Secret()
		if err != nil {
			return s, &credwatch.PublicError{Err: err}
		}
		for _, text := range slices.Compact([]string{secret, first}) {
			s.Members = append(s.Members, []byte(text))
		}
		return s, nil
	}
}

// An apiCert is the certificate of the HTTPS and Kafka listeners.
type apiCert struct {
	certFile, keyFile *cmdline.File
	current           atomic.Pointer[tls.Certificate]
}

// load reads the files. It keeps the certificate in use if clients would refuse the new one for its dates.
func (a *apiCert) load(now time.Time) (changed bool, err error) {
	certText, certErr := a.certFile.PEM()
	keyText, keyErr := a.keyFile.PEM()
	if err := errors.Join(certErr, keyErr); err != nil {
		return false, err
	}
	next, err := tls.X509KeyPair(certText, keyText)
	if err == nil && next.Leaf == nil { // with GODEBUG=x509keypairleaf=0
		next.Leaf, err = x509.ParseCertificate(next.Certificate[0])
	}
	switch old := a.current.Load(); {
	case err != nil:
		return false, fmt.Errorf("%s and %s: %w", a.certFile.Name(), a.keyFile.Name(), err)
	case old == nil:
	case slices.EqualFunc(old.Certificate, next.Certificate, bytes.Equal):
		return false, nil
	case now.Before(next.Leaf.NotBefore) || now.After(next.Leaf.NotAfter):
		return false, fmt.Errorf("%s: the new certificate is valid only from %v to %v",
			a.certFile.Name(), next.Leaf.NotBefore, next.Leaf.NotAfter)
	}
	a.current.Store(&next)
	return true, nil
}

// followCredentials has the node reload the API's certificate and token, and report their problems.
func (d *Daemon) followCredentials(watch *credwatch.Watch) {
	if a := d.flags.apiCert; a != nil {
		watch.Follow(func() (*tls.Certificate, error) {
			changed, err := a.load(time.Now())
			if changed {
				d.Log.Info("a new certificate of the API is in use")
			}
			return a.current.Load(), err
		})
	}
	if file := d.flags.tokenFile; file != nil && file.Given() {
		watch.Follow(func() (*tls.Certificate, error) {
			token, err := file.Secret()
			if err != nil || token == d.currentToken() {
				return nil, err
			}
			if err := d.admin.SetToken(token); err != nil {
				return nil, err
			}
			d.token.Store(&token)
			d.Log.Info("a new token of the API is in use")
			return nil, nil
		})
	}
}

// currentToken returns the API's token, or "" if it has none.
func (d *Daemon) currentToken() string { return *d.token.Load() }
