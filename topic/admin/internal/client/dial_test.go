//go:build integration

package client

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httptrace"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/fakedns"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

func respond(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, "{}") }

func TestACallOutlastsASlowLookup(t *testing.T) {
	longtest.Skip(t)
	server := httptest.NewServer(http.HandlerFunc(respond))
	defer server.Close()
	_, port, _ := net.SplitHostPort(server.Listener.Addr().String())

	system := net.DefaultResolver
	defer func() { net.DefaultResolver = system }()
	net.DefaultResolver = fakedns.Resolver(func() time.Duration { return 5 * time.Second })

	c := New([]string{"a.test.:" + port, "b.test.:" + port}, 15*time.Second, Credentials{})
	defer c.Close()
	require.NoError(t, c.CallJSON(t.Context(), http.MethodPost, "/topics", nil, []byte("{}"), nil))
}

// onLink runs f in virtual time, with a client of the HTTPS servers "a:1" and "b:1".
func onLink(t *testing.T, link pipenet.Link, f func(t *testing.T, network *pipenet.Network, c *Client)) {
	virtual.Test(t, func(t *testing.T) {
		defer time.Sleep(time.Minute) // for writes to end

		network := new(pipenet.Network)
		network.SetLink("client", link)
		addrs := []string{"a:1", "b:1"}
		for _, addr := range addrs {
			server := &httptest.Server{Listener: network.Listen(addr), Config: &http.Server{Handler: http.HandlerFunc(respond)}}
			server.Listener = addressed{server.Listener}
			server.StartTLS()
			defer server.Config.Close()
		}

		c := New(addrs, 30*time.Second, Credentials{TLS: &tls.Config{InsecureSkipVerify: true}})
		defer c.Close()
		c.http.Transport.(*http.Transport).DialContext = func(ctx context.Context, _, addr string) (net.Conn, error) {
			time.Sleep(2 * link.Delay)
			if trace := httptrace.ContextClientTrace(ctx); trace.ConnectDone != nil {
				trace.ConnectDone("tcp", addr, nil) // as net.Dialer does
			}
			return network.DialFrom("client")(ctx, "tcp", addr)
		}
		f(t, network, c)
	})
}

// addressed gives the connections of a listener the local address that net/http asks for.
type addressed struct{ net.Listener }

func (l addressed) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	return addressedConn{c, l.Addr()}, err
}

type addressedConn struct {
	net.Conn
	local net.Addr
}

func (c addressedConn) LocalAddr() net.Addr       { return c.local }
func (addressedConn) SetDeadline(time.Time) error { return nil }

func TestCallsWorkOnAFarAndThinLink(t *testing.T) {
	onLink(t, pipenet.Link{Delay: time.Second, BitsPerSecond: 16e3}, func(t *testing.T, _ *pipenet.Network, c *Client) {
		require.NoError(t, c.CallJSON(t.Context(), http.MethodGet, "/topics", nil, nil, nil))
		require.NoError(t, c.CallJSON(t.Context(), http.MethodPost, "/topics", nil, []byte("{}"), nil))
	})
}

func TestACallLeavesAFrozenNodeAfterReadPatience(t *testing.T) {
	onLink(t, pipenet.Link{}, func(t *testing.T, network *pipenet.Network, c *Client) {
		network.SetLink("a:1", pipenet.Link{BlackHole: true})
		began := time.Now()
		require.NoError(t, c.CallJSON(t.Context(), http.MethodGet, "/topics", nil, nil, nil))
		require.Equal(t, ReadPatience, time.Since(began))
	})
}
