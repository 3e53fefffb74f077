package httptransport_test

import (
	"bytes"
	"context"
	"net"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/transport"
	"github.com/stelelog/stele/transport/httptransport"
)

// A tappedListener keeps what its connections carry once HTTPS has ended, which is what a proxy sees.
type tappedListener struct {
	net.Listener
	mu      sync.Mutex
	carried []byte
}

func (l *tappedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return tappedConn{conn, l}, nil
}

func (l *tappedListener) note(b []byte) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.carried = append(l.carried, b...)
}

type tappedConn struct {
	net.Conn
	tap *tappedListener
}

func (c tappedConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.tap.note(b[:n])
	return n, err
}

func (c tappedConn) Write(b []byte) (int, error) {
	c.tap.note(b)
	return c.Conn.Write(b)
}

// echoing returns the request of each call.
type echoing struct{ transport.Handler }

func (echoing) HandleCall(_ context.Context, _ transport.Peer, _ string, req []byte) ([]byte, error) {
	return req, nil
}

// Both nodes see HTTPS here, but their sessions end at the proxy.
func TestAProxyThatEndsHTTPSCannotReadTheTraffic(t *testing.T) {
	h := site{https: true, proxy: reverseProxy}.start(t, "127.0.0.1:0")
	tap := &tappedListener{Listener: h.link}
	start := func(name string, cfg transport.TCPConfig) *transport.TCP {
		cfg.Secret = secret
		tr, err := transport.NewTCP(cfg)
		require.NoError(t, err)
		t.Cleanup(func() { _ = tr.Close() })
		require.NoError(t, tr.Start(transport.Identity{Cluster: "c", Name: name}, echoing{}))
		return tr
	}
	start("member", transport.TCPConfig{Listener: tap})
	client := start("client", transport.TCPConfig{Dialer: httptransport.Dialer(trusting())})

	record := []byte("a confidential record")
	resp, err := client.Call(patient(t), h.addr, "m", record)
	require.NoError(t, err)
	require.Equal(t, record, resp)

	tap.mu.Lock()
	defer tap.mu.Unlock()
	require.NotEmpty(t, tap.carried)
	require.False(t, bytes.Contains(tap.carried, record), "the record is readable")
}
