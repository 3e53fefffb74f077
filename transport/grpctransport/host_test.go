package grpctransport_test

import (
	"context"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/stelelog/stele/internal/testkit/platform"
	"github.com/stelelog/stele/transport/grpctransport"
)

type panickingServerStream struct{ grpc.ServerStream }

func (panickingServerStream) SendMsg(any) error { panic("the host's bug") }
func (panickingServerStream) RecvMsg(any) error { panic("the host's bug") }

type panickingClientStream struct{ grpc.ClientStream }

func (panickingClientStream) SendMsg(any) error { panic("the host's bug") }
func (panickingClientStream) RecvMsg(any) error { panic("the host's bug") }

func TestPanicsInInterceptorsEndTheConnection(t *testing.T) {
	onServer := grpc.StreamInterceptor(func(srv any, s grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
		return handle(srv, panickingServerStream{s})
	})
	onClient := func(wrap func(grpc.ClientStream) grpc.ClientStream) grpc.DialOption {
		return grpc.WithStreamInterceptor(func(ctx context.Context, d *grpc.StreamDesc, c *grpc.ClientConn, method string, open grpc.Streamer, options ...grpc.CallOption) (grpc.ClientStream, error) {
			s, err := open(ctx, d, c, method, options...)
			return wrap(s), err
		})
	}
	buf := make([]byte, 1)
	for name, use := range map[string]func(net.Conn, []byte) (int, error){"Read": net.Conn.Read, "Write": net.Conn.Write} {
		t.Run("server/"+name, func(t *testing.T) {
			client, server := serve(t, onServer).connect(t)
			_, err := use(server, buf)
			require.ErrorContains(t, err, "the host's bug")
			_, err = client.Read(buf)
			require.Equal(t, codes.Internal, status.Code(err))
			require.NotContains(t, err.Error(), "the host's bug")
		})
		t.Run("client/"+name, func(t *testing.T) {
			client, server := serve(t).connect(t, onClient(func(s grpc.ClientStream) grpc.ClientStream { return panickingClientStream{s} }))
			_, err := use(client, buf)
			require.ErrorContains(t, err, "the host's bug")
			_, err = server.Read(buf)
			require.Error(t, err)
		})
	}
	t.Run("client/Dial", func(t *testing.T) {
		dial := grpctransport.Dialer(plaintext, onClient(func(grpc.ClientStream) grpc.ClientStream { panic("the host's bug") }))
		_, err := dial(within(t), "tcp", serve(t).addr)
		require.ErrorContains(t, err, "the host's bug")
	})
}

// A freezer is the connection of a process that stops reading once frozen is set.
type freezer struct {
	net.Conn
	frozen *atomic.Bool
	thaw   <-chan struct{}
}

func (f freezer) Read(p []byte) (int, error) {
	n, err := f.Conn.Read(p)
	if f.frozen.Load() {
		<-f.thaw
	}
	return n, err
}

// gRPC queues the end of a stream behind its data, and gives a handler no way to
// reset it. Only the server's keepalives, which the manual sets, get rid of the client.
// They end at MaxConnectionAge, and from then on only MaxConnectionAgeGrace does.
func TestGracefulStopBesideAFrozenPeer(t *testing.T) {
	for name, maxAge := range map[string]time.Duration{"keepalives": 0, "MaxConnectionAge": time.Second} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := serve(t, grpc.KeepaliveParams(keepalive.ServerParameters{
				Time:                  time.Second,
				Timeout:               2 * time.Second,
				MaxConnectionAge:      maxAge,
				MaxConnectionAgeGrace: time.Second,
			}))
			var frozen atomic.Bool
			_, server := h.connect(t, grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
				c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
				return freezer{c, &frozen, t.Context().Done()}, err
			}))

			frozen.Store(true)
			_, err := server.Write(make([]byte, 96<<10)) // more than the flow-control window
			require.NoError(t, err)
			require.NoError(t, server.Close())
			start(t, h.GracefulStop)()
		})
	}
}

// Go never uses a proxy for a loopback address. Linux takes 0.0.0.0 to mean the loopback address too.
func TestDialerIgnoresTheProxyOfTheEnvironment(t *testing.T) {
	platform.NeedLinux(t, "0.0.0.0 as a destination")
	const variable = "GRPCTRANSPORT_TEST_PROXY"
	if os.Getenv(variable) == "" {
		proxy := httptest.NewServer(http.NotFoundHandler()) // it forwards nothing
		defer proxy.Close()

		// Go reads the variables only once, so the test needs a process.
		cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
		cmd.Env = []string{variable + "=1", "HTTPS_PROXY=" + proxy.URL}
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s", out)
		return
	}

	h := serve(t)
	h.addr = strings.Replace(h.addr, "127.0.0.1", "0.0.0.0", 1)
	client, server := h.connect(t)
	requireDelivery(t, client, server, 100)
}

func TestHostHasGeneratedTheService(t *testing.T) {
	const variable = "GRPCTRANSPORT_TEST_PROTO"
	path := os.Getenv(variable)
	if path == "" {
		// The registry is global, so each case needs a process.
		for _, path := range []string{"stele/transport/v1/tunnel.proto", "third_party/tunnel.proto"} {
			cmd := exec.Command(os.Args[0], "-test.run=^"+t.Name()+"$")
			cmd.Env = append(os.Environ(), variable+"="+path)
			out, err := cmd.CombinedOutput()
			require.NoError(t, err, "%s", out)
		}
		return
	}
	file, err := protodesc.NewFile(&descriptorpb.FileDescriptorProto{
		Name: &path, Package: proto.String("stele.transport.v1"),
		Service: []*descriptorpb.ServiceDescriptorProto{{Name: proto.String("Tunnel")}},
	}, protoregistry.GlobalFiles)
	require.NoError(t, err)
	require.NoError(t, protoregistry.GlobalFiles.RegisterFile(file))
	client, server := serve(t).connect(t)
	requireDelivery(t, client, server, 100)
}

func TestUnixSocket(t *testing.T) {
	platform.NeedUnix(t, "Unix sockets")
	t.Chdir(t.TempDir())
	h := &host{Server: grpc.NewServer(), addr: "./grpc.sock"}
	socket, err := net.Listen("unix", h.addr)
	require.NoError(t, err)
	h.service, err = grpctransport.Register(h)
	require.NoError(t, err)
	go h.Serve(socket)
	defer h.Stop()
	ln := h.listen(t)
	client, err := grpctransport.Dialer(plaintext)(within(t), "unix", h.addr)
	require.NoError(t, err)
	defer client.Close()
	server, err := ln.Accept()
	require.NoError(t, err)
	requireDelivery(t, client, server, 100)
}
