package httptransport_test

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/transport"
	"github.com/stelelog/stele/transport/httptransport"
)

func TestAConnectionOutlastsItsRequest(t *testing.T) {
	hints := func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.WriteHeader(http.StatusEarlyHints)
			next.ServeHTTP(w, r)
		})
	}

	conns := map[string]net.Conn{}
	for name, s := range map[string]site{
		"plain":                  {},
		"HTTPS with HTTP/2":      {https: true},
		"prefix":                 {prefix: "/shop"},
		"timeouts":               {timeouts: true},
		"middleware with Unwrap": {middleware: withUnwrap},
		"middleware with Hijack": {middleware: withHijack},
		"middleware with hints":  {middleware: hints},
		"proxy":                  {proxy: reverseProxy},
		"everything":             everything,
	} {
		h := s.start(t, "127.0.0.1:0")
		h.echo(t)

		// On a busy machine, the server's timeouts can end the request itself.
		require.EventuallyWithT(t, func(c *assert.CollectT) {
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			conn, err := dial(ctx, h.addr)
			require.NoError(c, err)
			conns[name] = conn
		}, 10*time.Second, 10*time.Millisecond, name)
		defer conns[name].Close()
	}

	time.Sleep(serverTimeout * 3 / 2)
	for name, conn := range conns {
		t.Run(name, func(t *testing.T) { requireEcho(t, conn) })
	}
}

func TestTheHostsPagesStillUseHTTP2(t *testing.T) {
	h := site{https: true, proxy: reverseProxy}.start(t, "127.0.0.1:0")
	h.echo(t)

	// The proxy now has a connection of HTTP/2 to the host, which it must not use for the upgrade.
	response, err := h.server.Client().Get(h.addr + httptransport.Path)
	require.NoError(t, err)
	require.NoError(t, response.Body.Close())
	require.Equal(t, 2, response.ProtoMajor)
	require.Equal(t, http.StatusUpgradeRequired, response.StatusCode)

	conn, err := dial(t.Context(), h.addr)
	require.NoError(t, err)
	defer conn.Close()
	requireEcho(t, conn)
}

// Package transport copies the data of any other type, which costs a goroutine switch for each read and write.
func TestPlainHTTPGivesTheSocketsThemselves(t *testing.T) {
	h := site{middleware: withUnwrap}.start(t, "127.0.0.1:0")
	accepted := make(chan net.Conn, 1)
	go func() {
		conn, _ := h.link.Accept()
		accepted <- conn
	}()

	dialed, err := dial(t.Context(), h.addr)
	require.NoError(t, err)
	for _, conn := range []net.Conn{dialed, <-accepted} {
		require.IsType(t, &net.TCPConn{}, conn)
		require.NoError(t, conn.Close())
	}
}

func TestAFailedUpgradeSaysWhy(t *testing.T) {
	respond := func(status int) site {
		return site{middleware: func(http.Handler) http.Handler {
			return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Location", r.URL.Path)
				w.WriteHeader(status)
			})
		}}
	}
	behind := func(middleware func(http.Handler) http.Handler) site {
		return site{proxy: func(t testing.TB, backend *httptest.Server) string { return reverseProxyWith(t, backend, middleware) }}
	}
	dropUpgrade := func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			r.Header.Del("Upgrade")
			next.ServeHTTP(w, r)
		})
	}
	timeoutHandler := func(next http.Handler) http.Handler { return http.TimeoutHandler(next, time.Minute, "") }

	for name, c := range map[string]struct {
		site    site
		want    string
		refused bool
	}{
		"opaque middleware":     {site{middleware: opaque}, "needs an Unwrap or Hijack method", true},
		"TimeoutHandler":        {site{middleware: timeoutHandler}, "the server cannot upgrade", true},
		"proxy without upgrade": {behind(dropUpgrade), "a proxy must forward this path", true},
		"proxy without Hijack":  {behind(opaque), "cannot upgrade connections", false},
		"login":                 {respond(http.StatusUnauthorized), "exempt this path", true},
		"not mounted":           {respond(http.StatusNotFound), "(status 404): check that the server has the listener", true},
		"catch-all page":        {respond(http.StatusOK), "(status 200): check that", true},
		"redirect":              {respond(http.StatusFound), "(status 302): check that", true},
		"another WebSocket":     {respond(http.StatusSwitchingProtocols), "(status 101): check that", true},
		"rate limit":            {respond(http.StatusTooManyRequests), "down or busy", false},
		"node is down":          {respond(http.StatusBadGateway), "down or busy", false},
	} {
		t.Run(name, func(t *testing.T) {
			h := c.site.start(t, "127.0.0.1:0")
			h.echo(t)

			_, err := dial(t.Context(), h.addr)
			require.ErrorContains(t, err, c.want)
			require.ErrorContains(t, err, h.addr+httptransport.Path)

			// A client gives up if all members refuse it, so a node that is only down must not count.
			_, refused := errors.AsType[*transport.HandshakeError](err)
			require.Equal(t, c.refused, refused)
		})
	}
}

func TestAnUntrustedCertificateIsARefusal(t *testing.T) {
	h := site{https: true}.start(t, "127.0.0.1:0")

	_, err := httptransport.Dialer(nil)(t.Context(), "tcp", h.addr)
	var refused *transport.HandshakeError
	require.ErrorAs(t, err, &refused)
	require.Equal(t, transport.RefusedTLS, refused.Reason)
	require.Equal(t, h.addr, refused.Addr)
}

func TestAnAddressWithoutASchemeUsesHTTPSIfThereIsAConfig(t *testing.T) {
	for _, https := range []bool{false, true} {
		h := site{https: https}.start(t, "127.0.0.1:0")
		h.echo(t)
		_, hostPort, _ := strings.Cut(h.addr, "://")

		right := httptransport.Dialer(nil)
		wrong := httptransport.Dialer(trusting())
		if https {
			right, wrong = wrong, right
		}

		conn, err := right(t.Context(), "tcp", hostPort)
		require.NoError(t, err)
		requireEcho(t, conn)
		require.NoError(t, conn.Close())

		_, err = wrong(t.Context(), "tcp", hostPort)
		require.ErrorIs(t, err, transport.ErrUnreachable)
	}
}

// raw returns the address of a server that sends text to its first connection, and then says nothing more.
func raw(t *testing.T, text string) string {
	port, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = port.Close() })

	go func() {
		conn, err := port.Accept()
		if err != nil {
			return
		}
		defer conn.Close()
		_, _ = io.WriteString(conn, text)
		_, _ = io.Copy(io.Discard, conn)
	}()
	return port.Addr().String()
}

func TestDialingEndsWithItsContext(t *testing.T) {
	for _, scheme := range []string{"http://", "https://"} {
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Millisecond)
		_, err := dial(ctx, scheme+raw(t, ""))
		cancel()
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.NotErrorAs(t, err, new(*transport.HandshakeError))
	}
}

func TestAResponseIsBounded(t *testing.T) {
	_, err := dial(t.Context(), "http://"+raw(t, "HTTP/1.1 101 OK\r\n"+strings.Repeat("More: headers\r\n", 10_000)))
	require.Error(t, err)
}

func TestBytesBehindTheResponseAreKept(t *testing.T) {
	conn, err := dial(t.Context(), "http://"+raw(t, "HTTP/1.1 101 OK\r\nSec-WebSocket-Protocol: stele.v1\r\n\r\nearly"))
	require.NoError(t, err)
	defer conn.Close()

	got := make([]byte, len("early"))
	_, err = io.ReadFull(conn, got)
	require.NoError(t, err)
	require.Equal(t, "early", string(got))
}
