package grpctransport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// drainTime is how long a connection outlasts the listener of its server. The RPCs
// that GracefulStop waits for may still need the server's node.
var drainTime = 5 * time.Second

var errNotAccepted = errors.New("the server did not accept the stream")

// Dialer returns a function that connects to the [Service] at a host:port or, if
// the network is "unix", at a socket path. The options are passed to grpc.NewClient
// and must include transport credentials.
//
// The function connects directly, whatever HTTPS_PROXY says. To connect through a
// proxy, pass grpc.WithContextDialer.
//
// Each connection has its own gRPC client, so bulk transfers cannot delay
// heartbeats. It closes itself 5 s after its server stops listening, which lets
// GracefulStop return even if the server's node is still open.
func Dialer(options ...grpc.DialOption) func(ctx context.Context, network, addr string) (net.Conn, error) {
	// A proxy in the environment is meant for the host's calls to the outside, and may not reach its peers.
	options = append(slices.Clone(options), grpc.WithNoProxy())

	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		target := "passthrough:///" + addr
		if network == "unix" {
			target = "unix:" + addr
		}

		c, err := dial(ctx, target, options)
		if err != nil {
			return nil, fmt.Errorf("grpctransport: dial %s: %w", addr, err)
		}
		return c, nil
	}
}

func dial(ctx context.Context, target string, options []grpc.DialOption) (net.Conn, error) {
	client, err := grpc.NewClient(target, options...)
	if err != nil {
		return nil, err
	}

	// The stream outlives ctx, and must not send the metadata of the request that caused the dial.
	streamCtx, end := context.WithCancelCause(context.Background())
	stop := context.AfterFunc(ctx, func() { end(nil) })
	c, err := open(streamCtx, end, client)
	if !stop() {
		err = ctx.Err()
	}
	if err != nil {
		end(nil)
		_ = client.Close()
		return nil, err
	}

	go closeAfterShutdown(streamCtx, client, drainTime)
	return c, nil
}

// closeAfterShutdown closes client when ctx ends, or delay after its server stops listening.
func closeAfterShutdown(ctx context.Context, client *grpc.ClientConn, delay time.Duration) {
	defer client.Close()
	awaitShutdown(ctx, client)
	ctx, cancel := context.WithTimeout(ctx, delay)
	defer cancel()
	<-ctx.Done()
}

// open starts the RPC and waits until the server accepts it, so that a refusal is
// reported with its status.
func open(ctx context.Context, end context.CancelCauseFunc, client *grpc.ClientConn) (_ *conn, err error) {
	defer contain(end, &err)
	s, err := client.NewStream(ctx, &grpc.StreamDesc{
		StreamName:    streamName,
		ClientStreams: true,
		ServerStreams: true,
	}, Method)
	if err != nil {
		return nil, err
	}

	if header, _ := s.Header(); len(header.Get(acceptHeader)) > 0 {
		return newConn(s, end), nil
	}
	if err := s.RecvMsg(new(wrapperspb.BytesValue)); err != nil && err != io.EOF {
		return nil, err
	}
	return nil, errNotAccepted
}

// awaitShutdown returns when the server stops listening or ctx ends. gRPC does not
// tell a server's handlers about GracefulStop, but clients receive GOAWAY and become
// idle. MaxConnectionAge has the same effect; only reconnecting tells them apart.
func awaitShutdown(ctx context.Context, client *grpc.ClientConn) {
	for {
		state := client.GetState()
		if state == connectivity.Idle {
			client.Connect()
		}
		if state == connectivity.TransientFailure || !client.WaitForStateChange(ctx, state) {
			return
		}
	}
}
