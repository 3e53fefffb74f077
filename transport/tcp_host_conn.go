package transport

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"sync"
	"time"
)

const (
	// hostGrace is how long the methods of a host's connection get to return once it is closed.
	hostGrace = 100 * time.Millisecond
	// hostChunk bounds one read or write, and so the buffers of a hostConn.
	hostChunk = 128 << 10
)

var errAbandoned = errors.New("transport: a method of the host's connection did not return")

// hostConn makes a connection from the host's Dialer or Listener behave like a socket: Close does
// not block, and interrupts Read and Write. All of TCP's timeouts rely on that.
//
// A multiplexer's stream may instead wait for the peer in all three methods, and may ignore
// deadlines. Each call therefore runs on a goroutine of its own, which can be abandoned. It
// works on a copy of the data, because the caller may then reuse its buffer.
type hostConn struct {
	net.Conn
	t      *TCP
	open   context.Context // canceled by Close
	cancel context.CancelFunc
	remote func() net.Addr

	in  []byte // owned by the reader
	out []byte // owned by the writer

	closing    sync.Once
	abandoning sync.Once
}

// asSocket returns raw if it is a socket, and otherwise wraps it in a hostConn.
func (t *TCP) asSocket(raw net.Conn) net.Conn {
	switch raw.(type) {
	case *net.TCPConn, *net.UnixConn:
		return raw
	}

	c := &hostConn{Conn: raw, t: t}
	c.open, c.cancel = context.WithCancel(context.Background())
	c.remote = sync.OnceValue(c.findRemote)
	return c
}

func (c *hostConn) Read(p []byte) (int, error) {
	if c.open.Err() != nil {
		return 0, net.ErrClosed // an abandoned call may still use the buffer
	}

	size := min(len(p), hostChunk)
	c.in = slices.Grow(c.in[:0], size)[:size]
	r := c.await(c.open, func() (r hostResult) {
		r.n, r.err = c.Conn.Read(c.in)
		return r
	})

	// The host's connection closes in the background. Until then, it can receive more from a peer that was rejected.
	if c.open.Err() != nil {
		return 0, net.ErrClosed
	}
	return copy(p, c.in[:max(0, min(r.n, size))]), r.err
}

func (c *hostConn) Write(p []byte) (written int, err error) {
	for chunk := range slices.Chunk(p, hostChunk) {
		if c.open.Err() != nil {
			return written, net.ErrClosed // an abandoned call may still use the buffer
		}

		c.out = append(c.out[:0], chunk...)
		r := c.await(c.open, func() (r hostResult) {
			r.n, r.err = c.Conn.Write(c.out)
			return r
		})
		if r.err != nil {
			return written, r.err
		}
		if r.n != len(chunk) {
			return written, io.ErrShortWrite
		}
		written += len(chunk)
	}
	return written, nil
}

// RemoteAddr returns nil if the host's connection does not report its address in time.
func (c *hostConn) RemoteAddr() net.Addr { return c.remote() }

// findRemote needs a timeout because a connection may read the address from its peer, as with the PROXY protocol.
func (c *hostConn) findRemote() net.Addr {
	ctx, cancel := context.WithTimeout(c.t.ctx, c.t.cfg.HandshakeTimeout)
	defer cancel()
	return c.await(ctx, func() hostResult { return hostResult{addr: c.Conn.RemoteAddr()} }).addr
}

// Close closes the host's connection in the background.
func (c *hostConn) Close() error {
	c.closing.Do(func() {
		done := make(chan struct{})
		c.t.hostCloses.Store(done, nil)
		c.cancel()

		go func() {
			c.await(c.open, func() hostResult { return hostResult{err: c.Conn.Close()} })
			c.t.hostCloses.Delete(done)
			close(done)
		}()
	})
	return nil
}

// awaitHostCloses waits for the host's connections that are closing, which takes at most hostGrace.
func (t *TCP) awaitHostCloses() {
	for done := range t.hostCloses.Range {
		<-done.(chan struct{})
	}
}

// hostResult is what a method of the host's connection returned.
type hostResult struct {
	n    int
	addr net.Addr
	err  error
}

// start calls method on a new goroutine. A panic becomes its error.
func (c *hostConn) start(method func() hostResult) <-chan hostResult {
	result := make(chan hostResult, 1)
	go func() {
		r := hostResult{err: errAbandoned} // if method ends the goroutine
		defer func() { result <- r }()
		defer guarded{log: c.t.cfg.Logger}.recovered("the host's connection", &r.err)
		r = method()
	}()
	return result
}

// await calls method, and abandons it hostGrace after ctx ends.
func (c *hostConn) await(ctx context.Context, method func() hostResult) hostResult {
	result := c.start(method)
	select {
	case r := <-result:
		return r
	case <-ctx.Done():
	}

	grace := time.NewTimer(hostGrace)
	defer grace.Stop()
	select {
	case r := <-result:
		return r
	case <-grace.C:
	}

	// A deadline in the past ends the abandoned calls, if the connection supports deadlines.
	c.abandoning.Do(func() {
		c.start(func() hostResult { return hostResult{err: c.SetDeadline(time.Unix(1, 0))} })
	})
	return hostResult{err: errAbandoned}
}
