// Package pipenet provides connections in memory, over which the TCP transport runs in virtual time.
package pipenet

import (
	"io"
	"net"
	"sync"
	"time"
)

// Pipe is like net.Pipe, but writes do not wait for reads. TLS needs this when both
// sides write at once.
func Pipe() (net.Conn, net.Conn) {
	x, y := newHalf(), newHalf()
	return &bufferedConn{in: x, out: y}, &bufferedConn{in: y, out: x}
}

type half struct {
	mu      sync.Mutex
	changed sync.Cond
	buf     []byte
	ended   bool // the writer has closed
	dead    bool // the reader has closed
}

func newHalf() *half {
	h := &half{}
	h.changed.L = &h.mu
	return h
}

type bufferedConn struct {
	net.Conn // nil
	in, out  *half
}

// Deadlines are ignored.
func (*bufferedConn) SetReadDeadline(time.Time) error  { return nil }
func (*bufferedConn) SetWriteDeadline(time.Time) error { return nil }

func (c *bufferedConn) Read(b []byte) (int, error) {
	h := c.in
	h.mu.Lock()
	defer h.mu.Unlock()
	for len(h.buf) == 0 && !h.ended && !h.dead {
		h.changed.Wait()
	}
	switch {
	case h.dead:
		return 0, net.ErrClosed
	case len(h.buf) == 0:
		return 0, io.EOF
	}
	n := copy(b, h.buf)
	h.buf = h.buf[n:]
	return n, nil
}

func (c *bufferedConn) Write(b []byte) (int, error) {
	h := c.out
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ended || h.dead {
		return 0, net.ErrClosed
	}
	h.buf = append(h.buf, b...)
	h.changed.Broadcast()
	return len(b), nil
}

func (c *bufferedConn) Close() error {
	c.out.end(func(h *half) { h.ended = true })
	c.in.end(func(h *half) { h.dead = true })
	return nil
}

func (h *half) end(how func(*half)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	how(h)
	h.changed.Broadcast()
}
