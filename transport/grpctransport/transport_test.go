package grpctransport_test

import (
	"bytes"
	"context"
	"io"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"github.com/stelelog/stele/transport"
	"github.com/stelelog/stele/transport/grpctransport"
	"github.com/stelelog/stele/transport/transporttest"
)

func TestConformance(t *testing.T) {
	transporttest.Run(t, transporttest.Suite{Make: func(t *testing.T) transporttest.Network {
		// The servers outlive the transports, so they start before the suite looks for leaks.
		idle, hosts := []*host{serve(t), serve(t), serve(t)}, map[string]*host{}
		return transporttest.Network{
			New: func() transport.Transport {
				h := idle[0]
				if idle = idle[1:]; len(idle) == 0 {
					idle = append(idle, serve(t))
				}
				hosts[h.addr] = h
				return h.transport(t)
			},
			Again:    func(addr string) transport.Transport { return hosts[addr].transport(t) },
			Nobody:   serve(t).addr,
			MaxFrame: transport.DefaultMaxFrame,
		}
	}})
}

func requireDelivery(t *testing.T, from, to net.Conn, size int) {
	t.Helper()
	sent := bytes.Repeat([]byte("abcdefg"), size/7+1)
	wait := start(t, func() { from.Write(sent) })
	received := make([]byte, len(sent))
	_, err := io.ReadFull(to, received)
	require.NoError(t, err)
	require.True(t, bytes.Equal(sent, received))
	wait()
}

// TestProtocol uses only what the package comment says.
func TestProtocol(t *testing.T) {
	h := serve(t)
	ln := h.listen(t)
	s, err := h.client(t, plaintext).NewStream(within(t), &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, "/stele.transport.v1.Tunnel/Connect")
	require.NoError(t, err)
	header, err := s.Header()
	require.NoError(t, err)
	require.Equal(t, []string{"1"}, header.Get("stele-tunnel"))
	for _, chunk := range []string{"ab", "", "c"} {
		require.NoError(t, s.SendMsg(wrapperspb.Bytes([]byte(chunk))))
	}
	require.NoError(t, s.CloseSend())
	c, err := ln.Accept()
	require.NoError(t, err)
	received, err := io.ReadAll(c)
	require.NoError(t, err)
	require.Equal(t, "abc", string(received))
}

func TestSmallMessageLimits(t *testing.T) {
	const limit = 32 << 10
	client, server := serve(t, grpc.MaxRecvMsgSize(limit)).connect(t, grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(limit)))
	requireDelivery(t, client, server, 1<<20)
	requireDelivery(t, server, client, 1<<20)
}

func TestDialErrors(t *testing.T) {
	dial := func(h *host, options ...grpc.DialOption) error {
		_, err := grpctransport.Dialer(options...)(within(t), "tcp", h.addr)
		return err
	}
	intercept := func(f func(grpc.ServerStream) error) *host {
		return serve(t, grpc.StreamInterceptor(func(_ any, s grpc.ServerStream, _ *grpc.StreamServerInfo, _ grpc.StreamHandler) error { return f(s) }))
	}
	require.ErrorContains(t, dial(serve(t)), "no transport security")
	require.ErrorContains(t, dial(serve(t), plaintext), "no Stele node is open")

	denied := intercept(func(s grpc.ServerStream) error {
		s.SendHeader(nil)
		return status.Error(codes.PermissionDenied, "denied")
	})
	require.Equal(t, codes.PermissionDenied, status.Code(dial(denied, plaintext)))
	require.ErrorContains(t, dial(intercept(func(grpc.ServerStream) error { return nil }), plaintext), "did not accept")

	ctx, cancel := context.WithCancel(t.Context())
	silent := intercept(func(s grpc.ServerStream) error {
		cancel()
		<-s.Context().Done()
		return nil
	})
	_, err := grpctransport.Dialer(plaintext)(ctx, "tcp", silent.addr)
	require.ErrorIs(t, err, context.Canceled)
}

func TestInUse(t *testing.T) {
	h := serve(t)
	_, err := grpctransport.Register(h)
	require.ErrorIs(t, err, grpctransport.ErrInUse)
	first := h.listen(t)
	require.NoError(t, first.Close())
	h.listen(t)
	require.NoError(t, first.Close())
	_, err = h.service.Listen(h.addr)
	require.ErrorIs(t, err, grpctransport.ErrInUse)
}

func TestReflectionDescribesTheService(t *testing.T) {
	s, err := grpc_reflection_v1.NewServerReflectionClient(serve(t).client(t, plaintext)).ServerReflectionInfo(within(t))
	require.NoError(t, err)
	require.NoError(t, s.Send(&grpc_reflection_v1.ServerReflectionRequest{
		MessageRequest: &grpc_reflection_v1.ServerReflectionRequest_FileContainingSymbol{FileContainingSymbol: "stele.transport.v1.Tunnel.Connect"},
	}))
	response, err := s.Recv()
	require.NoError(t, err)
	require.Len(t, response.GetFileDescriptorResponse().GetFileDescriptorProto(), 2, "the service and its message")
}

// redials returns an option that reports the outcome of each TCP dial.
func redials() (grpc.DialOption, <-chan error) {
	dials := make(chan error, 100)
	return grpc.WithContextDialer(func(ctx context.Context, addr string) (net.Conn, error) {
		c, err := new(net.Dialer).DialContext(ctx, "tcp", addr)
		select {
		case dials <- err:
		default:
		}
		return c, err
	}), dials
}

func TestConnectionWorksWhileTheServerDrains(t *testing.T) {
	grpctransport.SetDrainTime(t, time.Hour)
	h := serve(t)
	option, dials := redials()
	client, server := h.connect(t, option)
	stopped := start(t, h.GracefulStop)
	start(t, func() {
		for <-dials == nil {
		}
	})()
	requireDelivery(t, client, server, 1<<20)
	require.NoError(t, server.Close())
	stopped()
}

func TestConnectionOutlivesMaxConnectionAge(t *testing.T) {
	grpctransport.SetDrainTime(t, 0)
	h := serve(t, grpc.KeepaliveParams(keepalive.ServerParameters{MaxConnectionAge: 300 * time.Millisecond}))
	option, dials := redials()
	client, server := h.connect(t, option)
	start(t, func() { _, _, _ = <-dials, <-dials, <-dials })()
	requireDelivery(t, client, server, 100)
	start(t, h.GracefulStop)()
}
