package stele

import (
	"crypto/tls"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/transport"
)

func TestWhichConfigurationsHaveAnOpenPort(t *testing.T) {
	require.True(t, new(Config).hasOpenPort())
	require.True(t, (&Config{ServerTLS: new(tls.Config)}).hasOpenPort(), "it only encrypts")

	for name, cfg := range map[string]Config{
		"Secret":      {Secret: []byte("0123456789abcdef")},
		"LoadSecrets": {LoadSecrets: func() (Secrets, error) { return Secrets{}, nil }},
		"TLS":         {TLS: new(TLS)},
		"ServerTLS":   {ServerTLS: &tls.Config{ClientAuth: tls.RequireAndVerifyClientCert}},
		"Listener":    {Listener: new(net.TCPListener)},
		"Transport":   {Transport: transport.NewNetwork(0, nil).Transport("a")},
	} {
		require.False(t, cfg.hasOpenPort(), name)
	}
}
