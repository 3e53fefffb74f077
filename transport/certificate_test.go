package transport_test

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"os"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/transport"
)

func TestTLSRejectsUnusableRenewal(t *testing.T) {
	ca := newAuthority(t)
	only := func(usage x509.ExtKeyUsage) tls.Certificate {
		return ca.issue(t, "a", func(c *x509.Certificate) { c.ExtKeyUsage = []x509.ExtKeyUsage{usage} })
	}
	wrongKey := ca.issue(t, "a")
	wrongKey.PrivateKey = ca.key
	tomorrow := time.Date(2000, 1, 2, 0, 0, 0, 0, time.UTC) // in virtual time
	for want, renewal := range map[string]tls.Certificate{
		"not valid before":  ca.issue(t, "a", func(c *x509.Certificate) { c.NotBefore = tomorrow }),
		"lacks clientAuth":  only(x509.ExtKeyUsageServerAuth),
		"lacks serverAuth":  only(x509.ExtKeyUsageClientAuth),
		"unknown authority": newAuthority(t).issue(t, "a"),
		"does not match":    wrongKey,
	} {
		t.Run(want, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var current atomic.Pointer[tls.Certificate]
				current.Store(new(ca.issue(t, "a")))
				p := newPipes()
				p.make = pipenet.Pipe
				logger, logs := errorsOnly()
				a := p.tcp(t, "a:1", func(c *transport.TCPConfig) {
					c.Logger = logger
					c.TLS = &transport.TLS{Load: func() (tls.Certificate, *x509.CertPool, error) { return *current.Load(), ca.pool, nil }}
				})
				b := p.tcp(t, "b:1", ca.load(t, "b"))
				start(t, a, "a", &host{})
				start(t, b, "b", &host{})

				current.Store(&renewal)
				pass(2 * time.Second)
				_, err := a.Call(t.Context(), "b:1", "m", nil)
				require.NoError(t, err)
				_, err = b.Call(t.Context(), "a:1", "m", nil)
				require.NoError(t, err)
				require.Equal(t, 1, logs.Len())
				require.Contains(t, logs.All()[0].ContextMap()["error"], want)
			})
		})
	}
}

func TestTLSUsesRenewalOnceValid(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ca := newAuthority(t)
		var current atomic.Pointer[tls.Certificate]
		current.Store(new(ca.issue(t, "a", func(c *x509.Certificate) { c.NotAfter = time.Now().Add(10 * time.Second) })))
		p := newPipes()
		p.make = pipenet.Pipe
		start(t, p.tcp(t, "a:1", func(c *transport.TCPConfig) {
			c.TLS = &transport.TLS{Load: func() (tls.Certificate, *x509.CertPool, error) { return *current.Load(), ca.pool, nil }}
		}), "a", &host{})
		current.Store(new(ca.issue(t, "a", func(c *x509.Certificate) { c.NotBefore = time.Now().Add(10 * time.Second) })))
		for _, name := range []string{"before", "after"} {
			pass(7 * time.Second)
			peer := p.tcp(t, name+":1", ca.load(t, name))
			start(t, peer, name, &host{})
			_, err := peer.Call(t.Context(), "a:1", "m", nil)
			require.NoError(t, err, name)
		}
	})
}

func TestTLSFileEncodings(t *testing.T) {
	for name, save := range map[string]func(string) string{
		"BOM before each block": strings.NewReplacer("-----BEGIN", "\ufeff-----BEGIN").Replace,
		"UTF-16":                func(s string) string { return "\xff\xfe" + strings.Join(strings.Split(s, ""), "\x00") + "\x00" },
		"CR":                    strings.NewReplacer("\n", "\r").Replace,
		"indented":              func(s string) string { return "  " + strings.ReplaceAll(s, "\n", "\r\n  ") },
		"joined":                strings.NewReplacer("\n-----BEGIN", "-----BEGIN").Replace,
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ca, f := newAuthority(t), files(t.TempDir())
				ca.write(t, f, "a", newAuthority(t), ca)
				for _, path := range []string{f.CertFile, f.KeyFile, f.CAFile} {
					text, err := os.ReadFile(path)
					require.NoError(t, err)
					require.NoError(t, os.WriteFile(path, []byte(save(string(text))), 0o600))
				}
				p := newPipes()
				p.make = pipenet.Pipe
				a := p.tcp(t, "a:1", func(c *transport.TCPConfig) { c.TLS = f })
				start(t, a, "a", &host{})
				_, err := a.Call(t.Context(), "a:1", "m", nil)
				require.NoError(t, err)
			})
		})
	}
}

func TestTLSKeyGivenAsPathIsNotPrinted(t *testing.T) {
	der, err := x509.MarshalPKCS8PrivateKey(newAuthority(t).key)
	require.NoError(t, err)
	text := pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})
	for _, key := range []string{string(text), string(der), base64.StdEncoding.EncodeToString(text), base64.StdEncoding.EncodeToString(der)} {
		_, err := transport.NewTCP(transport.TCPConfig{TLS: &transport.TLS{CertFile: "cert", KeyFile: key, CAFile: "ca"}})
		require.EqualError(t, err, "transport: TCPConfig.TLS.KeyFile is (redacted), want a file path, not the file's contents")
	}
}
