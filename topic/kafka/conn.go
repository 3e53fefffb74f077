package kafka

import (
	"bufio"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
	"go.uber.org/zap"
)

const (
	// pipelineDepth bounds the requests of a connection that await their response.
	pipelineDepth = 8

	// maxLoginBytes bounds a request before authentication.
	maxLoginBytes = 16 << 10
	// maxControlBytes bounds a request other than Produce.
	maxControlBytes = 1 << 20
	// freeBytes is the size up to which a request does not wait for memory, so that
	// heartbeats pass while producers fill the budget.
	freeBytes = 1 << 10
	// decodedRatio estimates the memory of a decoded control request per byte sent.
	decodedRatio = 16

	loginTimeout    = 10 * time.Second // for the TLS and SASL handshakes together
	idleTimeout     = 10 * time.Minute
	transferTimeout = time.Minute // for one request or response
)

// A conn is a client connection. One goroutine reads requests and starts their
// appends. Another completes the requests one by one and writes the responses.
type conn struct {
	*server
	socket net.Conn
	in     *bufio.Reader
	ctx    context.Context // ends with the connection

	login    loginState // used by the reader
	loginBy  time.Time
	identity Access // constant once the client has logged in

	calls   chan *call
	pending atomic.Int32 // calls not answered yet

	// Used by the writer.
	fetches    int
	librdkafka bool // the client is that library, or a binding of it
}

// A call is a request in progress.
type call struct {
	*conn
	correlation int32
	clientID    string
	finish      func() (kmsg.Response, error) // a nil response is not sent; an error closes the connection
	charged     int64                         // against server.requests
	reserved    int64                         // against server.responses
	release     func()                        // if not nil, frees what the response refers to
	caughtUp    *error                        // the result of catchUp, once it has run
}

// A protocolError is a violation by the client that closes its connection.
type protocolError struct{ error }

func violation(format string, args ...any) error { return protocolError{fmt.Errorf(format, args...)} }

func (s *server) serveConn(socket net.Conn) {
	ctx, cancel := context.WithCancel(s.life)
	defer cancel()
	closeSocket := sync.OnceValue(socket.Close)
	defer closeSocket()
	context.AfterFunc(ctx, func() { _ = closeSocket() })
	c := &conn{
		server: s, socket: socket, in: bufio.NewReader(socket), ctx: ctx, calls: make(chan *call, pipelineDepth),
		loginBy: now().Add(loginTimeout), identity: Access{Addr: socket.RemoteAddr()},
	}
	if s.cfg.Authenticate == nil {
		c.login = loggedIn
	}
	end := func(err error) {
		if errors.As(err, new(protocolError)) {
			s.log.Warn("closing a connection", zap.Stringer("client", c.identity.Addr), zap.Error(err))
		}
		cancel()
	}
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() {
		for call := range c.calls {
			if ctx.Err() == nil {
				if err := s.handling.Do(call.respond); err != nil {
					end(err)
				}
			}
			call.free()
			c.pending.Add(-1)
		}
	})
	defer close(c.calls)
	end(s.handling.Do(c.readRequests))
}

func (c *conn) readRequests() error {
	if secure, ok := c.socket.(*tls.Conn); ok {
		_ = secure.SetDeadline(c.loginBy)
		if err := secure.Handshake(); err != nil {
			if errors.Is(err, io.EOF) || c.ctx.Err() != nil {
				return err
			}
			return violation("TLS handshake: %w", err)
		}
		c.identity.TLS = new(secure.ConnectionState())
	}
	for {
		if err := c.readRequest(); err != nil {
			return err
		}
	}
}

func (c *conn) readWithin(d time.Duration) {
	deadline := now().Add(d)
	if c.login != loggedIn {
		deadline = c.loginBy
	}
	_ = c.socket.SetReadDeadline(deadline) // the read reports a closed socket
}

// peek waits for the size of the next request and its first two bytes, the API key.
func (c *conn) peek() (size int, key kmsg.Key, err error) {
	for {
		c.readWithin(idleTimeout)
		head, err := c.in.Peek(6)
		if err == nil {
			return int(int32(binary.BigEndian.Uint32(head))), kmsg.Key(binary.BigEndian.Uint16(head[4:])), nil
		}
		if !errors.Is(err, os.ErrDeadlineExceeded) || c.login != loggedIn || c.pending.Load() == 0 {
			return 0, 0, err
		}
	}
}

func (c *conn) readRequest() error {
	size, key, err := c.peek()
	if err != nil {
		return err
	}
	limit, cost := min(maxControlBytes, c.cfg.MaxRequestBytes), size*decodedRatio
	produce := key == kmsg.Produce && c.login == loggedIn
	if produce {
		limit, cost = c.cfg.MaxRequestBytes, size
	} else if c.login != loggedIn {
		limit = maxLoginBytes
	}
	if size < 2 || size > limit {
		return violation("request of %d bytes, the limit is %d", size, limit)
	}
	call := &call{conn: c}
	queued := false
	defer func() {
		if !queued {
			call.free()
		}
	}()
	if size > freeBytes && c.login == loggedIn {
		if call.charged, err = c.requests.take(c.ctx, cost); err != nil {
			return err
		}
	}
	var frame []byte
	if produce { // its records are copied before start returns
		buf := c.buffers.Get()
		defer c.buffers.Put(buf)
		buf.Bytes = slices.Grow(buf.Bytes[:0], size)
		frame = buf.Bytes[:size]
	} else {
		frame = make([]byte, size)
	}
	c.readWithin(transferTimeout)
	_, _ = c.in.Discard(4) // buffered by peek
	if _, err := io.ReadFull(c.in, frame); err != nil {
		return err
	}
	if c.login == awaitingToken {
		return c.acceptToken(frame)
	}
	if err := call.start(frame); err != nil {
		return err
	}
	if produce {
		call.uncharge()
	}
	if c.login != loggedIn { // the response may be followed by a bare token, or by closing
		return call.respond()
	}
	queued = true
	c.pending.Add(1)
	c.calls <- call
	return nil
}

// respond completes the call and writes its response.
func (c *call) respond() error {
	response, err := c.finish()
	if response == nil {
		return err
	}
	buf := c.buffers.Get()
	defer c.buffers.Put(buf)
	b := binary.BigEndian.AppendUint32(append(buf.Bytes[:0], 0, 0, 0, 0), uint32(c.correlation))
	if response.IsFlexible() && response.Key() != kmsg.ApiVersions.Int16() {
		b = append(b, 0) // no tagged fields
	}
	buf.Bytes = response.AppendTo(b)
	c.releaseRecords()
	binary.BigEndian.PutUint32(buf.Bytes, uint32(len(buf.Bytes)-4))
	return errors.Join(err, c.write(buf.Bytes))
}

func (c *conn) write(frame []byte) error {
	_ = c.socket.SetWriteDeadline(now().Add(transferTimeout))
	_, err := c.socket.Write(frame)
	return err
}

// uncharge returns the request's memory to the budget, before a long wait.
func (c *call) uncharge() {
	if c.charged > 0 {
		c.requests.give(c.charged)
		c.charged = 0
	}
}

// unreserve returns all but keep bytes of the response's memory to the budget.
func (c *call) unreserve(keep int) {
	if excess := c.reserved - int64(keep); excess > 0 {
		c.responses.give(excess)
		c.reserved -= excess
	}
}

func (c *call) releaseRecords() {
	if c.release != nil {
		c.release()
		c.release = nil
	}
}

func (c *call) free() {
	c.uncharge()
	c.unreserve(0)
	c.releaseRecords()
}
