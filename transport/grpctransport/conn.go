package grpctransport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"runtime/debug"
	"slices"
	"time"

	"google.golang.org/grpc/grpclog"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// A stream is either side of the RPC.
type stream interface {
	Context() context.Context
	SendMsg(any) error
	RecvMsg(any) error
}

// A conn adapts a stream to what transport.TCP needs of a net.Conn: one reader, one
// writer, a Close that interrupts both, and no deadlines.
type conn struct {
	stream        stream
	end           context.CancelCauseFunc // ends the RPC
	local, remote net.Addr
	unread        []byte
}

func newConn(s stream, end context.CancelCauseFunc) *conn {
	c := &conn{stream: s, end: end, local: address(""), remote: address("")}
	if p, ok := peer.FromContext(s.Context()); ok {
		c.local = p.LocalAddr
		c.remote = p.Addr
	}
	return c
}

// errPanic marks a panic in a stream that one of the host's interceptors wrapped.
var errPanic = errors.New("panic in a gRPC stream interceptor")

// contain, when deferred, logs a panic, stores it in *err and ends the RPC. Streams
// are used on the node's goroutines, where a recovery interceptor cannot see a panic.
func contain(end context.CancelCauseFunc, err *error) {
	if v := recover(); v != nil {
		*err = fmt.Errorf("%w: %v", errPanic, v)
		grpclog.Errorf("grpctransport: %v\n%s", *err, debug.Stack())
		end(*err)
	}
}

func (c *conn) Read(p []byte) (n int, err error) {
	defer contain(c.end, &err)
	for len(c.unread) == 0 {
		var chunk wrapperspb.BytesValue
		if err := c.stream.RecvMsg(&chunk); err != nil {
			return 0, err
		}
		c.unread = chunk.Value
	}

	n = copy(p, c.unread)
	c.unread = c.unread[n:]
	return n, nil
}

func (c *conn) Write(p []byte) (n int, err error) {
	defer contain(c.end, &err)
	for chunk := range slices.Chunk(p, maxChunk) {
		// Stats handlers may use a message after SendMsg returns.
		err := c.stream.SendMsg(wrapperspb.Bytes(bytes.Clone(chunk)))
		if err == io.EOF {
			return n, io.ErrClosedPipe // the server ended the RPC; Read returns why
		}
		if err != nil {
			return n, err
		}
		n += len(chunk)
	}
	return n, nil
}

func (c *conn) Close() error {
	c.end(nil)
	return nil
}

func (c *conn) LocalAddr() net.Addr              { return c.local }
func (c *conn) RemoteAddr() net.Addr             { return c.remote }
func (c *conn) SetDeadline(time.Time) error      { return errors.ErrUnsupported }
func (c *conn) SetReadDeadline(time.Time) error  { return errors.ErrUnsupported }
func (c *conn) SetWriteDeadline(time.Time) error { return errors.ErrUnsupported }

// An address is the host:port or socket path of a gRPC server.
type address string

func (address) Network() string  { return "grpc" }
func (a address) String() string { return string(a) }
