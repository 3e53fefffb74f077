// Package pipenet provides connections in memory, over which the TCP transport runs in virtual time.
package pipenet

import (
	"io"
	"net"
	"slices"
	"sync"
	"time"
)

// Pipe is like net.Pipe, but writes do not wait for reads. TLS needs this when both
// sides write at once.
func Pipe() (net.Conn, net.Conn) { return pipe(nil, nil) }

func pipe(there, back route) (net.Conn, net.Conn) {
	x := newHalf(back)
	y := newHalf(there)
	return &bufferedConn{in: x, out: y}, &bufferedConn{in: y, out: x}
}

type half struct {
	route route

	mu      sync.Mutex
	changed sync.Cond
	buf     []byte
	arrived int       // the bytes of buf that can be read; the others are still travelling
	ended   bool      // the writer has closed
	dead    bool      // the reader has closed
	severed bool      // a packet has met a black hole
	last    time.Time // when the latest packet arrives
}

func newHalf(r route) *half {
	h := &half{route: r}
	h.changed.L = &h.mu
	return h
}

type bufferedConn struct {
	net.Conn // nil
	in, out  *half
}

// Deadlines are ignored.
func (*bufferedConn) SetDeadline(time.Time) error      { return nil }
func (*bufferedConn) SetReadDeadline(time.Time) error  { return nil }
func (*bufferedConn) SetWriteDeadline(time.Time) error { return nil }

func (c *bufferedConn) Read(b []byte) (int, error) {
	h := c.in
	h.mu.Lock()
	defer h.mu.Unlock()
	for h.arrived == 0 && (!h.ended || h.severed || len(h.buf) > 0) && !h.dead {
		h.changed.Wait()
	}
	switch {
	case h.dead:
		return 0, net.ErrClosed
	case len(h.buf) == 0:
		return 0, io.EOF
	}
	n := copy(b, h.buf[:h.arrived])
	h.arrived -= n
	h.buf = h.buf[n:]
	return n, nil
}

func (c *bufferedConn) Write(b []byte) (n int, _ error) {
	for packet := range slices.Chunk(b, c.out.route.packetBytes()) {
		if err := c.out.send(packet); err != nil {
			return n, err
		}
		n += len(packet)
	}
	return n, nil
}

func (h *half) send(packet []byte) error {
	size := len(packet)
	delay, arrives := h.route.send(size)

	h.mu.Lock()
	defer h.mu.Unlock()
	if h.ended || h.dead {
		return net.ErrClosed
	}

	h.severed = h.severed || !arrives
	if h.severed {
		return nil
	}

	// A packet cannot be read before those ahead of it.
	now := time.Now()
	delay = max(delay, h.last.Sub(now))
	h.last = now.Add(delay)

	h.buf = append(h.buf, packet...)
	if delay > 0 {
		time.AfterFunc(delay, func() { h.change(func(h *half) { h.arrived += size }) })
		return nil
	}

	h.arrived += size
	h.changed.Broadcast()
	return nil
}

func (c *bufferedConn) Close() error {
	c.out.change(func(h *half) { h.ended = true })
	c.in.change(func(h *half) { h.dead = true })
	return nil
}

func (h *half) change(how func(*half)) {
	h.mu.Lock()
	defer h.mu.Unlock()
	how(h)
	h.changed.Broadcast()
}
