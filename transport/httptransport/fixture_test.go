package httptransport_test

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/transport/httptransport"
)

func TestMain(m *testing.M) { testmain.Run(m) }

// serverTimeout is far less than a connection lasts.
const serverTimeout = 200 * time.Millisecond

var secret = []byte("the-members-secret")

// A site describes a host's HTTP server, and what stands in front of it.
type site struct {
	https      bool // with HTTP/2 enabled
	prefix     string
	timeouts   bool
	middleware func(http.Handler) http.Handler
	proxy      func(t testing.TB, backend *httptest.Server) (url string)
}

// A host is a running site.
type host struct {
	server *httptest.Server
	link   *httptransport.Listener
	addr   string
}

// start serves the site at a loopback address, until the test ends.
func (s site) start(t testing.TB, listen string) *host {
	t.Helper()
	port, err := net.Listen("tcp", listen)
	require.NoError(t, err)

	mux := http.NewServeMux()
	server := &httptest.Server{Listener: port, Config: &http.Server{Handler: mux}}
	if s.middleware != nil {
		server.Config.Handler = s.middleware(mux)
	}
	if s.timeouts {
		server.Config.ReadTimeout = serverTimeout
		server.Config.WriteTimeout = serverTimeout
		server.Config.IdleTimeout = serverTimeout
	}
	serve(t, server, s.https)

	addr := server.URL
	if s.proxy != nil {
		addr = s.proxy(t, server)
	}
	link := httptransport.Listen(addr + s.prefix)
	mux.Handle(s.prefix+httptransport.Path, link)
	t.Cleanup(func() { _ = link.Close() })

	return &host{server, link, addr + s.prefix}
}

func serve(t testing.TB, server *httptest.Server, https bool) {
	t.Cleanup(server.Close)
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	if !https {
		server.Start()
		return
	}

	server.EnableHTTP2 = true
	server.TLS = &tls.Config{NextProtos: []string{"h2", "http/1.1"}}
	server.StartTLS()
}

// authority holds the certificate that all of httptest's servers have.
var authority = sync.OnceValue(func() *x509.CertPool {
	server := httptest.NewTLSServer(nil)
	defer server.Close()

	pool := x509.NewCertPool()
	pool.AddCert(server.Certificate())
	return pool
})

// trusting returns the TLS settings of a host's HTTP client, which prefers HTTP/2.
func trusting() *tls.Config {
	return &tls.Config{RootCAs: authority(), NextProtos: []string{"h2", "http/1.1"}}
}

func dial(ctx context.Context, addr string) (net.Conn, error) {
	return httptransport.Dialer(trusting())(ctx, "tcp", addr)
}

// reverseProxy uses HTTPS and HTTP/2 on both sides if the backend does.
func reverseProxy(t testing.TB, backend *httptest.Server) string {
	return reverseProxyWith(t, backend, func(next http.Handler) http.Handler { return next })
}

func reverseProxyWith(t testing.TB, backend *httptest.Server, middleware func(http.Handler) http.Handler) string {
	target, err := url.Parse(backend.URL)
	require.NoError(t, err)
	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.Transport = backend.Client().Transport
	proxy.ErrorLog = log.New(io.Discard, "", 0)

	server := httptest.NewUnstartedServer(middleware(proxy))
	serve(t, server, backend.TLS != nil)
	return server.URL
}

// wrapping returns middleware that replaces the ResponseWriter, and gives each request a deadline.
func wrapping(wrap func(http.ResponseWriter) http.ResponseWriter) func(http.Handler) http.Handler {
	return func(next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			ctx, cancel := context.WithTimeout(r.Context(), serverTimeout)
			defer cancel()
			next.ServeHTTP(wrap(w), r.WithContext(ctx))
		})
	}
}

var (
	withUnwrap = wrapping(func(w http.ResponseWriter) http.ResponseWriter { return unwrappingWriter{w} })
	withHijack = wrapping(func(w http.ResponseWriter) http.ResponseWriter { return hijackingWriter{w} })
	opaque     = wrapping(func(w http.ResponseWriter) http.ResponseWriter { return struct{ http.ResponseWriter }{w} })
)

type unwrappingWriter struct{ http.ResponseWriter }

func (w unwrappingWriter) Unwrap() http.ResponseWriter { return w.ResponseWriter }

type hijackingWriter struct{ http.ResponseWriter }

func (w hijackingWriter) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	return w.ResponseWriter.(http.Hijacker).Hijack()
}

// everything has all that a site may have at once.
var everything = site{
	https:      true,
	prefix:     "/shop/internal",
	timeouts:   true,
	middleware: withUnwrap,
	proxy:      reverseProxy,
}

// echo returns what arrives on each of the host's connections, until the test ends.
func (h *host) echo(t testing.TB) {
	var running sync.WaitGroup
	t.Cleanup(func() {
		_ = h.link.Close()
		running.Wait()
	})

	running.Go(func() {
		for {
			conn, err := h.link.Accept()
			if err != nil {
				return
			}
			running.Go(func() {
				// A ReverseProxy that cannot hijack leaves its connection open.
				context.AfterFunc(t.Context(), func() { _ = conn.Close() })
				_, _ = io.Copy(conn, conn)
			})
		}
	})
}

func requireEcho(t testing.TB, conn net.Conn) {
	t.Helper()
	_, err := conn.Write([]byte("hello"))
	require.NoError(t, err)

	got := make([]byte, len("hello"))
	_, err = io.ReadFull(conn, got)
	require.NoError(t, err)
	require.Equal(t, "hello", string(got))
}

// freePort returns a loopback address at which nothing listens.
