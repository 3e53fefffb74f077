package grpctransport_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"

	"github.com/stelelog/stele/transport"
	"github.com/stelelog/stele/transport/grpctransport"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var plaintext = grpc.WithTransportCredentials(insecure.NewCredentials())

// A host is a gRPC server with services of its own.
type host struct {
	*grpc.Server
	service *grpctransport.Service
	addr    string
}

func serve(t *testing.T, options ...grpc.ServerOption) *host {
	ln, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	h := &host{Server: grpc.NewServer(options...), addr: ln.Addr().String()}
	grpc_health_v1.RegisterHealthServer(h, health.NewServer())
	reflection.Register(h)
	h.service, err = grpctransport.Register(h)
	require.NoError(t, err)
	go h.Serve(ln)
	t.Cleanup(h.Stop)
	return h
}

func (h *host) listen(t *testing.T) net.Listener {
	ln, err := h.service.Listen(h.addr)
	require.NoError(t, err)
	t.Cleanup(func() { ln.Close() })
	return ln
}

func (h *host) transport(t *testing.T) transport.Transport {
	tr, err := transport.NewTCP(transport.TCPConfig{Listener: h.listen(t), Dialer: grpctransport.Dialer(plaintext), TrustNetwork: true})
	require.NoError(t, err)
	return tr
}

// connect returns both ends of a connection to h.
func (h *host) connect(t *testing.T, options ...grpc.DialOption) (client, server net.Conn) {
	ln := h.listen(t)
	client, err := grpctransport.Dialer(append(options, plaintext)...)(within(t), "tcp", h.addr)
	require.NoError(t, err)
	t.Cleanup(func() { client.Close() })
	server, err = ln.Accept()
	require.NoError(t, err)
	return client, server
}

// client returns a client of the host's own services.
func (h *host) client(t *testing.T, creds grpc.DialOption) *grpc.ClientConn {
	c, err := grpc.NewClient(h.addr, creds)
	require.NoError(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

// loopbackTLS returns credentials with the certificate of package httptest.
func loopbackTLS() (grpc.ServerOption, grpc.DialOption) {
	s := httptest.NewTLSServer(nil)
	defer s.Close()
	roots := x509.NewCertPool()
	roots.AddCert(s.Certificate())
	return grpc.Creds(credentials.NewServerTLSFromCert(&s.TLS.Certificates[0])),
		grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{RootCAs: roots}))
}

func within(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	t.Cleanup(cancel)
	return ctx
}

// start runs f in the background. The result waits for it.
func start(t *testing.T, f func()) (wait func()) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		f()
	}()
	return func() {
		t.Helper()
		select {
		case <-done:
		case <-within(t).Done():
			t.Fatal("timed out")
		}
	}
}
