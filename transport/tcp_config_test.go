package transport

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// Nothing listens, because the transports are not started.
func TestWhichAddressesToListenOnNeedACredential(t *testing.T) {
	for listen, refused := range map[string]bool{
		":7942": true, "0.0.0.0:7942": true, "[::]:7942": true, "10.0.0.1:7942": true, "shop.internal:7942": true,
		"127.0.0.1:7942": false, "[::1]:7942": false, "[::ffff:127.0.0.1]:7942": false, "LocalHost:7942": false,
	} {
		cfg := TCPConfig{Listen: listen, Advertise: "127.0.0.1:7942"}
		_, err := NewTCP(cfg)
		require.Equal(t, refused, err != nil, listen)

		cfg.TrustNetwork = true
		_, err = NewTCP(cfg)
		require.NoError(t, err, listen)
	}
}
