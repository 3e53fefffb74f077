package transport

import (
	"bufio"
	"sync"
)

// A member may have thousands of connections that carry next to nothing, so connections share their buffers. A writer
// holds one only while it writes. A reader gives its own back when the peer seems to have nothing to send.

var (
	scratchBuffers = sync.Pool{New: func() any { return new([scratchSize]byte) }}
	readBuffers    = sync.Pool{New: func() any { return bufio.NewReaderSize(nil, readBuffer) }}
)

// restBuffer is the size of the first read after a rest. It holds a ping or a small call, which thus needs no second read.
const restBuffer = 256

// A rest is the state of a reader that may wait without its buffer.
type rest struct {
	pinged bool // the latest frame was a ping
	first  [restBuffer]byte
	unread []byte // the part of first that the buffer has yet to get
}

// handOver moves unread bytes to b, and returns their number.
func (r *rest) handOver(b []byte) int {
	n := copy(b, r.unread)
	r.unread = r.unread[n:]
	return n
}

func (c *conn) takeReadBuffer() {
	c.br = readBuffers.Get().(*bufio.Reader)
	c.br.Reset((*metered)(c))
}

// waitWithoutBuffer waits for the first bytes of the next frame if the connection seems idle, and otherwise returns at
// once. A busy connection is pinged too, which costs it one more read.
func (c *conn) waitWithoutBuffer() error {
	seemsIdle := c.rest.pinged || c.peerIsQuiet()
	if !seemsIdle || c.br.Buffered() > 0 {
		return nil
	}

	c.br.Reset(nil) // or the pool would keep the connection alive
	readBuffers.Put(c.br)
	c.br = nil
	defer c.takeReadBuffer()

	n, err := (*metered)(c).Read(c.rest.first[:])
	c.rest.unread = c.rest.first[:n]
	if n > 0 {
		return nil // the next read repeats any error, after the frames that came before it
	}
	return err
}
