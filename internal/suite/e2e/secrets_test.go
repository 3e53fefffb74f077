//go:build integration

package e2e

import (
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

func TestConfigErrorsOmitSecrets(t *testing.T) {
	const secret = "top-secret"
	keyed := &tls.Config{Certificates: []tls.Certificate{{PrivateKey: ed25519.PrivateKey(secret)}}}
	key := "-----BEGIN PRIVATE KEY-----\n" + secret
	load := func() (tls.Certificate, *x509.CertPool, error) { return tls.Certificate{}, nil, nil }
	for name, cfg := range map[string]stele.Config{
		"ServerTLS alone": {ServerTLS: keyed},
		"ClientTLS alone": {ClientTLS: keyed},
		"short secret":    {Secret: []byte(secret)},
		"key as path":     {TLS: &stele.TLS{CertFile: key, KeyFile: key, CAFile: "ca"}},
		"key beside Load": {TLS: &stele.TLS{KeyFile: key, Load: load}},
	} {
		t.Run(name, func(t *testing.T) {
			cfg.Dir, cfg.Listen, cfg.Advertise = t.TempDir(), "127.0.0.1:0", "127.0.0.1:7942"
			_, err := stele.Open(t.Context(), cfg)
			var invalid *stele.ConfigError
			require.ErrorAs(t, err, &invalid)
			text := fmt.Sprintf("%v %+v", err, invalid.Value)
			require.NotContains(t, text, secret)
			require.NotContains(t, text, strings.Trim(fmt.Sprint([]byte(secret)), "[]"))
		})
	}
}
