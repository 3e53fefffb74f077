package grpctransport

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
)

// ErrInUse is returned for a server that already has the service, and for a Service
// whose previous listener is still open.
var ErrInUse = errors.New("grpctransport: already in use")

var errNoNode = status.Error(codes.Unavailable, "no Stele node is open on this server")

// A Service accepts connections for one node at a time. It outlives the node, so the
// node can be reopened while the server runs. It is safe for concurrent use.
type Service struct {
	listener atomic.Pointer[listener]
}

// Register adds the service to a server, usually a *grpc.Server. As for any service,
// gRPC requires that this happens before Serve.
//
// A frozen peer blocks the server's GracefulStop unless the server has keepalives. gRPC ends
// those at MaxConnectionAge, so a server with that setting also needs MaxConnectionAgeGrace.
//
// Messages use the default codec. Reflection describes the service, from the host's generated copy if
// it links one. A panic in a stream that an interceptor has wrapped is logged through grpclog and ends
// that connection; recovery interceptors do not see it.
func Register(server grpc.ServiceRegistrar) (*Service, error) {
	// gRPC exits the process on a duplicate.
	if s, ok := server.(interface {
		GetServiceInfo() map[string]grpc.ServiceInfo
	}); ok {
		if _, ok := s.GetServiceInfo()[serviceName]; ok {
			return nil, fmt.Errorf("%w: the server has the service %s", ErrInUse, serviceName)
		}
	}

	if err := registerDescriptor(); err != nil {
		return nil, fmt.Errorf("grpctransport: describe the service: %w", err)
	}

	s := new(Service)
	server.RegisterService(&grpc.ServiceDesc{
		ServiceName: serviceName,
		HandlerType: (*any)(nil),
		Metadata:    protoFile,
		Streams: []grpc.StreamDesc{{
			StreamName:    streamName,
			Handler:       s.connect,
			ClientStreams: true,
			ServerStreams: true,
		}},
	}, s)
	return s, nil
}

// Listen returns a listener for one call of stele.Open. addr is the host:port or Unix
// socket path at which other nodes reach the server. The node closes the listener; if
// Open fails, close it before calling Listen again. While no listener is open, the
// service responds with codes.Unavailable.
//
// The connections do not support deadlines.
func (s *Service) Listen(addr string) (net.Listener, error) {
	l := &listener{service: s, addr: address(addr), conns: make(chan net.Conn), closed: make(chan struct{})}
	if !s.listener.CompareAndSwap(nil, l) {
		return nil, fmt.Errorf("%w: close the previous node or listener first", ErrInUse)
	}
	return l, nil
}

// connect handles the RPC. Only its return interrupts a blocked RecvMsg or SendMsg,
// so it leaves the stream to the node's goroutines and waits.
func (s *Service) connect(_ any, stream grpc.ServerStream) error {
	l := s.listener.Load()
	if l == nil {
		return errNoNode
	}
	if err := stream.SendHeader(metadata.Pairs(acceptHeader, "1")); err != nil {
		return err
	}

	ctx, end := context.WithCancelCause(stream.Context())
	defer end(nil)
	select {
	case l.conns <- newConn(stream, end):
		<-ctx.Done()
	case <-ctx.Done():
	case <-l.closed:
		return errNoNode
	}

	if errors.Is(context.Cause(ctx), errPanic) {
		return status.Error(codes.Internal, errPanic.Error()) // the details are not for the client
	}
	return nil
}

type listener struct {
	service *Service
	addr    address
	conns   chan net.Conn
	closed  chan struct{}
}

func (l *listener) Addr() net.Addr { return l.addr }

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *listener) Close() error {
	if l.service.listener.CompareAndSwap(l, nil) {
		close(l.closed)
	}
	return nil
}
