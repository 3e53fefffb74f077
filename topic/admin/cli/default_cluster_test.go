//go:build integration

package cli

import (
	"io"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
)

func TestADefaultClientConnectsToADefaultNode(t *testing.T) {
	t.Parallel()
	flags, err := parseNode([]string{"-name", "a"}, testConsole(nil, io.Discard, io.Discard))
	require.NoError(t, err)

	secret := []byte("secret-0123456789")
	start := func(cluster string) []string {
		l := startLone(t, func(c *stele.Config) {
			c.Cluster = cluster
			c.Secret = secret
		})
		l.waitVersion(t)
		return []string{l.node.Addr()}
	}
	addrs := start(flags.Config.Cluster)

	client, err := stele.Connect(t.Context(), stele.ClientConfig{Addrs: addrs, Secret: secret})
	require.NoError(t, err)
	defer client.Abort()
	_, err = client.CreateTopic(t.Context(), "t", stele.TopicConfig{})
	require.NoError(t, err)

	// An address that is down rejects nothing.
	down, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer down.Close()
	second, err := stele.Connect(t.Context(), stele.ClientConfig{Addrs: append(addrs, down.Addr().String()), Secret: secret})
	require.NoError(t, err)
	second.Abort()

	for what, cfg := range map[string]stele.ClientConfig{
		"a client that names another cluster": {Addrs: addrs, Secret: secret, Cluster: "stele"},
		"a client with another secret":        {Addrs: addrs, Secret: []byte("secret-9876543210")},
		"a cluster with a name of its own":    {Addrs: start("shop"), Secret: secret},
	} {
		_, err := stele.Connect(t.Context(), cfg)
		require.ErrorIs(t, err, stele.ErrRefused, what)
		require.NotContains(t, err.Error(), flags.Config.Cluster, what)
	}
}
