package transport

import (
	"net"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/network/quiet"
)

type quietClient struct {
	Handler
	mode *quiet.Mode
}

func (c quietClient) QuietMode() *quiet.Mode { return c.mode }

// hasSystemKeepAlive reports whether the operating system probes a connection.
func hasSystemKeepAlive(t *testing.T, c *conn) bool {
	raw, err := c.under.(*watchedConn).Conn.(*net.TCPConn).SyscallConn()
	require.NoError(t, err)

	var on int
	require.NoError(t, raw.Control(func(fd uintptr) {
		on, err = syscall.GetsockoptInt(int(fd), syscall.SOL_SOCKET, syscall.SO_KEEPALIVE)
	}))
	require.NoError(t, err)
	return on != 0
}

func TestAQuietSocketHasNoKeepAliveOfTheSystem(t *testing.T) {
	start := func(name, listen string, mode *quiet.Mode) *TCP {
		tr, err := NewTCP(TCPConfig{Listen: listen, KeepAlive: 10 * time.Millisecond, PeerTimeout: time.Minute})
		require.NoError(t, err)
		require.NoError(t, tr.Start(Identity{Cluster: "test", Name: name}, quietClient{mode: mode}))
		t.Cleanup(func() { _ = tr.Close() })
		return tr
	}
	mode := new(quiet.Mode)
	member := start("m", "127.0.0.1:0", nil)
	client := start("c", "", mode)

	client.link(linkTo{addr: member.Addr(), lane: laneCalls}).open()
	var ends []*conn
	require.Eventually(t, func() bool {
		ends = append(member.openConns(), client.openConns()...)
		return len(ends) == 2
	}, time.Minute, time.Millisecond)
	for _, c := range ends {
		require.True(t, hasSystemKeepAlive(t, c))
	}

	mode.Allow()
	for _, c := range ends {
		require.Eventually(t, func() bool { return !hasSystemKeepAlive(t, c) }, 10*time.Second, time.Millisecond)
	}
}
