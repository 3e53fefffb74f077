//go:build integration

package drills

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
)

var securityDrills = []drill{
	{code: "certificate_expiring", subject: stele.ProblemSubject{Node: "a"}, cause: func(t *testing.T) (*stele.Node, func()) {
		files, renew := certificateFiles(t, time.Hour)
		member, _ := securedPair(t, stele.Config{TLS: files}, nil)
		return member, renew
	}},
	{code: "certificate_expired", subject: stele.ProblemSubject{Node: "a"}, cause: func(t *testing.T) (*stele.Node, func()) {
		files, renew := certificateFiles(t, time.Minute)
		member, _ := securedPair(t, stele.Config{TLS: files}, nil)
		return member, renew
	}},
	{code: "certificate_expiring", subject: stele.ProblemSubject{Node: "client"}, cause: func(t *testing.T) (*stele.Node, func()) {
		old, lasting, roots := selfSigned(t, time.Hour), selfSigned(t, 1000*time.Hour), x509.NewCertPool()
		roots.AddCert(old.Leaf)
		roots.AddCert(lasting.Leaf)
		var current atomic.Pointer[tls.Certificate]
		current.Store(&old)
		member, _ := securedPair(t,
			stele.Config{TLS: &stele.TLS{Load: func() (tls.Certificate, *x509.CertPool, error) { return lasting, roots, nil }}},
			&stele.ClientConfig{TLS: &stele.TLS{Load: func() (tls.Certificate, *x509.CertPool, error) { return *current.Load(), roots, nil }}})
		return member, func() { current.Store(&lasting) }
	}},
	{code: "certificate_expiring", subject: stele.ProblemSubject{Node: "a"}, detail: "the clients' authority", cause: func(t *testing.T) (*stele.Node, func()) {
		files, _ := certificateFiles(t, 1000*time.Hour)
		clients, renew := certificateFiles(t, time.Hour)
		files.ClientCAFile = clients.CertFile
		member, _ := securedPair(t, stele.Config{TLS: files}, nil)
		return member, renew
	}},
	{code: "credentials_invalid", subject: stele.ProblemSubject{Node: "a"}, cause: func(t *testing.T) (*stele.Node, func()) {
		files, renew := certificateFiles(t, 1000*time.Hour)
		member, _ := securedPair(t, stele.Config{TLS: files}, nil)
		require.NoError(t, os.Remove(files.KeyFile))
		return member, renew
	}},
	{code: "credentials_invalid", subject: stele.ProblemSubject{Node: "a"}, cause: func(t *testing.T) (*stele.Node, func()) {
		secret := []byte("0123456789abcdef")
		var broken atomic.Bool
		member, _ := securedPair(t, stele.Config{LoadSecrets: func() (stele.Secrets, error) {
			if broken.Load() {
				return stele.Secrets{}, errors.New("cannot parse " + string(secret))
			}
			return stele.Secrets{Members: [][]byte{secret}}, nil
		}}, &stele.ClientConfig{Secret: secret})
		broken.Store(true)
		return member, func() {
			all, err := member.Problems(t.Context())
			require.NoError(t, err)
			for _, p := range all {
				require.NotContains(t, p.Detail, string(secret))
			}
			broken.Store(false)
		}
	}},
	{code: "certificate_expiring", subject: stele.ProblemSubject{Node: "client"}, cause: func(t *testing.T) (*stele.Node, func()) {
		cert, roots := selfSigned(t, time.Hour), x509.NewCertPool()
		roots.AddCert(cert.Leaf)
		static := &tls.Config{Certificates: []tls.Certificate{cert}, RootCAs: roots}
		member, client := securedPair(t, stele.Config{ServerTLS: static, ClientTLS: static}, &stele.ClientConfig{ClientTLS: static})
		return member, client.Abort // a static certificate is replaced by a restart
	}},
	{code: "node_unauthenticated", subject: stele.ProblemSubject{Node: "node-1"}, detail: "203.0.113.7", real: true, restarting: forwardedPort},
}

// forwardedPort starts a node without credentials. It listens on loopback and dials only in memory, so
// the address that it advertises is never used.
func forwardedPort(t *testing.T) (ask func() *stele.Node, remedy func()) {
	cfg := stele.Config{
		Listen:       "127.0.0.1:0",
		Advertise:    "203.0.113.7:7942",
		Dialer:       new(pipenet.Network).Dial,
		Dir:          "data",
		FS:           simfs.New(1),
		JournalBytes: 1 << 20,
		DiskReserve:  -1,
	}
	open := func() *stele.Node {
		node, err := stele.Open(t.Context(), cfg)
		require.NoError(t, err)
		t.Cleanup(node.Abort)
		require.NoError(t, node.WaitReady(t.Context()))
		return node
	}

	node := open()
	return func() *stele.Node { return node }, func() {
		require.NoError(t, node.Shutdown(t.Context()))
		cfg.Secret = []byte("0123456789abcdef")
		node = open()
	}
}

// securedPair starts the single member "a", and a client unless its configuration is nil.
func securedPair(t *testing.T, cfg stele.Config, clientCfg *stele.ClientConfig) (member, client *stele.Node) {
	var network pipenet.Network
	cfg.Name, cfg.InitialMembers = "a", []stele.Peer{{Name: "a", Addr: "a:1"}}
	cfg.Listener, cfg.Dialer = network.Listen("a:1"), network.Dial
	cfg.Dir, cfg.FS, cfg.JournalBytes, cfg.SegmentBytes, cfg.DiskReserve = "data", simfs.New(1), 1<<20, 1<<20, -1
	member, err := stele.Open(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(member.Abort)
	time.Sleep(time.Second)
	if clientCfg != nil {
		clientCfg.Addrs, clientCfg.Dialer = []string{"a:1"}, network.Dial
		client, err = stele.Connect(t.Context(), *clientCfg)
		require.NoError(t, err)
		t.Cleanup(client.Abort)
	}
	return member, client
}

// selfSigned returns a day-old certificate for "a" and "client".
func selfSigned(t *testing.T, left time.Duration) tls.Certificate {
	public, key, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{DNSNames: []string{"a", "client"}, NotBefore: time.Now().Add(-24 * time.Hour), NotAfter: time.Now().Add(left)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, key)
	require.NoError(t, err)
	leaf, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: leaf}
}

// certificateFiles writes a certificate that is its own authority. renew replaces it with a lasting one.
func certificateFiles(t *testing.T, left time.Duration) (_ *stele.TLS, renew func()) {
	dir := t.TempDir()
	certFile, keyFile := filepath.Join(dir, "a.pem"), filepath.Join(dir, "a.key")
	write := func(left time.Duration) {
		cert := selfSigned(t, left)
		key, err := x509.MarshalPKCS8PrivateKey(cert.PrivateKey)
		require.NoError(t, err)
		require.NoError(t, os.WriteFile(certFile, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert.Leaf.Raw}), 0o600))
		require.NoError(t, os.WriteFile(keyFile, pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key}), 0o600))
	}
	write(left)
	return &stele.TLS{CertFile: certFile, KeyFile: keyFile, CAFile: certFile}, func() { write(1000 * time.Hour) }
}
