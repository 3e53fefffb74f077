package transport

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestAStreamToAPeerThatHasBegunToCloseFails(t *testing.T) {
	network := NewNetwork(1, nil)
	a := network.Transport("a:1")
	b := network.Transport("b:1")
	for _, m := range []*Memory{a, b} {
		require.NoError(t, m.Start(Identity{Cluster: "test", Name: m.addr[:1]}, nil))
		defer m.Close()
	}

	// This is the first step of Close, which leaves b on the network for a moment.
	b.mu.Lock()
	b.mu.closed = true
	b.mu.Unlock()

	_, err := a.OpenStream(t.Context(), "b:1", "m")
	require.ErrorIs(t, err, ErrUnreachable)
	require.NotErrorIs(t, err, ErrClosed, "the caller's own transport is open")
}
