package transport

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/network/quiet"
)

const (
	readBuffer = 32 << 10
	// writeBatch is the approximate number of bytes dequeued at a time. It bounds the delay of
	// a ping.
	writeBatch = 1 << 20
)

var (
	errHungUp       = errors.New("transport: peer hung up")
	errSilent       = errors.New("transport: peer is silent")
	errStuck        = errors.New("transport: peer is not reading")
	errIdle         = errors.New("transport: idle connection closed")
	errIncompatible = errors.New("transport: peer identity is no longer compatible")
	// errReplaced closes the connections of a process that is no longer at its node's address.
	errReplaced  = errors.New("transport: a different process now serves the peer's address")
	errProbeDone = errors.New("transport: probe connection closed")
)

// conn is a connection with one reader and one writer goroutine. Its owner (a link, an
// accepting goroutine or a stream) waits for both.
type conn struct {
	t      *TCP
	wire   net.Conn      // the TLS session, if there is one
	under  net.Conn      // the raw connection; closing wire could block on the peer
	br     *bufio.Reader // nil while the reader waits without it; see tcp_buffers.go
	lane   lane
	dialed bool
	out    *sendQueue
	// ctx is canceled when the connection closes, with the reason as its cause. It is not
	// derived from the transport's context, so that the cause is always the connection's own.
	ctx    context.Context
	cancel context.CancelCauseFunc
	// busy, if not nil, reports whether an idle connection is still needed.
	busy func() bool
	peer atomic.Pointer[Peer]
	// auth is nil without a join secret and after the handshake. expected is the node name
	// for the dialed address, if known.
	auth         *authenticator
	offered      uint8  // the newest protocol version in this side's handshake messages
	proof        *proof // a pointer, so that fmt does not print its secret with a TCP
	quota        *quota // nil unless the peer has a user
	intake       intake // owned by the reader
	expected     string
	sentIdentity *self // the identity last sent; owned by the writer
	header       [frameHeaderSize]byte
	// unsent holds the calls that were dequeued but not written when a write failed. The caller
	// of send must settle them.
	unsent []*call

	roundTrip time.Duration // of the last step of the handshake, if dialed

	link    *link   // nil unless a link has dialed it
	arrival arrival // owned by the reader
	rest    rest    // owned by the reader
	pauses  pauses
	quiet   quietness

	closing sync.Once

	reads, writes, used atomic.Uint64 // progress counters
	reading, writing    atomic.Bool   // blocked in a read or write
	watched             struct {      // owned by watch
		reads, writes, used uint64
		silent, stuck, idle int
		sent                uint64 // writes, as unsent last saw it
		unsent              int    // ticks without a write
		patience            int    // ticks of silence that are allowed on top of PeerTimeout
	}
}

func (t *TCP) newConn(wire, under net.Conn) *conn {
	c := &conn{t: t, wire: wire, under: under, offered: baseVersion, proof: new(proof)}
	c.ctx, c.cancel = context.WithCancelCause(quiet.WithConnection(context.Background(), (*quietConn)(c)))
	c.takeReadBuffer()
	return c
}

// metered is an io.Reader that records read progress for the connection's timeout checks.
type metered conn

func (m *metered) Read(b []byte) (int, error) {
	if len(m.rest.unread) > 0 {
		return m.rest.handOver(b), nil
	}
	if m.arrival.begun && m.arrival.since.IsZero() {
		m.arrival.since = time.Now()
	}

	m.reading.Store(true)
	n, err := m.wire.Read(b)
	m.reading.Store(false)
	m.reads.Add(1)

	// The bytes of a TLS session were counted on arrival; see noteCiphertext.
	if c := (*conn)(m); c.arrival.begun && !c.encrypted() {
		c.noteArrival(n)
	}
	return n, err
}

// close closes the connection without blocking. Only the first reason is kept.
func (c *conn) close(why error) {
	c.closing.Do(func() {
		if why == nil {
			why = ErrClosed // the queue was closed, which only Close does
		}
		c.cancel(why)
		_ = c.under.Close()
		if c.out != nil {
			c.out.kick()
		}

		c.t.untrack(c)
		c.t.roster.leave(c)
	})
}

func (c *conn) closed() bool { return c.ctx.Err() != nil }

// recheckPeer closes the connection if the peer's identity is no longer acceptable.
func (c *conn) recheckPeer() {
	if c.checkPeer(*c.peer.Load()) != 0 {
		c.close(errIncompatible)
	}
}

// receive reads frames and passes them to take until the connection closes. It handles pings
// and identity updates itself.
func (c *conn) receive(limit int, take func(kind frameKind, payload []byte) error) error {
	for {
		kind, payload, err := c.readFrame(limit)
		c.rest.pinged = kind == framePing

		switch {
		case errors.Is(err, errChecksum):
			c.t.stats.corrupt.Add(1)
			return err
		case errors.Is(err, io.EOF):
			return errHungUp // io.EOF would look like the clean end of a stream
		case err != nil:
			return err
		case kind == framePing:
			c.notePing(payload)
		case kind == frameIdentity && !c.dialed:
			err = c.reidentify(payload)
		default:
			c.used.Add(1)
			err = take(kind, payload)
		}
		if err != nil {
			return err
		}
	}
}

// reidentify handles an identity frame, which a dialer sends after its identity has changed.
func (c *conn) reidentify(payload []byte) error {
	p, err := decodePeer(payload)
	if err != nil {
		return err
	}

	if err = c.accept(p); err == nil {
		err = c.t.roster.enter(c)
	}
	if err != nil {
		c.t.noteRefusal(c.under.RemoteAddr(), err)
		return err
	}

	if c.closed() {
		c.t.roster.leave(c) // it closed before it was registered
	}
	return nil
}

func unexpected(kind frameKind, l lane) error {
	return fmt.Errorf("%w: frame kind %d on a %v connection", errFormat, kind, l)
}

// send writes queued items until the connection or the queue closes.
func (c *conn) send() error {
	w := frameWriter{c: c}
	var items []item
	for {
		var ok bool
		if items, ok = c.out.take(items[:0], writeBatch, c.closed); !ok {
			return nil
		}

		err := w.writeAll(items)
		c.out.release(items)
		c.quota.sent(items...)
		c.countWritten(items, err)
		if err != nil {
			c.unsent = callsWaiting(items)
			return err
		}

		c.releaseFrames(items)
		clear(items)
	}
}

// releaseFrames passes the written frames of Send to TCPConfig.Release.
func (c *conn) releaseFrames(items []item) {
	release := c.t.cfg.Release
	if release == nil {
		return
	}
	for i := range items {
		if items[i].kind == frameMessage {
			release(items[i].body)
		}
	}
}

// callsWaiting returns the calls in items that were definitely not written.
func callsWaiting(items []item) []*call {
	var calls []*call
	for i := range items {
		if c := items[i].call; c != nil && c.state.Load() == callWaiting {
			calls = append(calls, c)
		}
	}
	return calls
}

func (c *conn) countWritten(items []item, err error) {
	if len(items) > 1 || items[0].kind != framePing {
		c.used.Add(1)
	}
	if c.lane >= laneCalls {
		return
	}

	frames := 0
	bytes := 0
	for i := range items {
		if items[i].kind == frameMessage {
			frames++
			bytes += len(items[i].body)
		}
	}

	k := &c.t.stats.classes[c.lane]
	if err != nil {
		k.dropped.add(frames, bytes)
		return
	}
	k.sent.add(frames, bytes)
}

const (
	scratchSize = 64 << 10
	// copyBelow is the body size below which copying is cheaper than a separate I/O vector or
	// TLS record.
	copyBelow = 8 << 10
	// maxVector keeps a batch below the system's limit of 1024 vectors.
	maxVector = 256
	// maxWrite bounds one write, so that a slow link shows progress.
	maxWrite = 1 << 20
)

// frameWriter batches frames into as few system calls as possible. It copies small frames into
// one buffer and references large ones.
type frameWriter struct {
	c       *conn
	scratch []byte // nil between two calls of writeAll
	from    int    // scratch[:from] is already in vec
	size    int
	vec     net.Buffers
	writing net.Buffers // the unwritten part of vec during a write
}

func (w *frameWriter) writeAll(items []item) error {
	scratch := scratchBuffers.Get().(*[scratchSize]byte)
	w.scratch = scratch[:0]
	defer func() {
		w.scratch = nil
		scratchBuffers.Put(scratch)
	}()

	if err := w.sendIdentity(); err != nil {
		return err
	}

	for i := range items {
		it := &items[i]
		if it.call != nil && !it.call.state.CompareAndSwap(callWaiting, callSent) {
			continue // the caller gave up
		}
		if err := w.add(it); err != nil {
			return err
		}
	}
	return w.flush()
}

// sendIdentity writes the local identity if it has changed since it was last sent.
func (w *frameWriter) sendIdentity() error {
	me := w.c.t.self.Load()
	if me == w.c.sentIdentity || !w.c.dialed || w.c.lane == laneStream {
		return nil
	}
	w.c.sentIdentity = me
	return w.add(&item{kind: frameIdentity, body: me.encoded})
}

// add appends a frame to the batch. It writes the batch first if that is full.
func (w *frameWriter) add(it *item) error {
	small := len(it.body) < copyBelow
	need := frameHeaderSize + len(it.prefix)
	if small {
		need += len(it.body)
	}

	batchFull := len(w.scratch)+need > cap(w.scratch) || len(w.vec) >= maxVector || w.size >= maxWrite
	if batchFull {
		if err := w.flush(); err != nil {
			return err
		}
	}

	w.scratch = appendFrameHeader(w.scratch, it.kind, it.prefix, it.body)
	w.scratch = append(w.scratch, it.prefix...)
	w.size += need
	if small {
		w.scratch = append(w.scratch, it.body...)
		return nil
	}

	for rest := it.body; len(rest) > 0; {
		part := rest[:min(len(rest), maxWrite)]
		rest = rest[len(part):]
		w.cut()
		w.vec = append(w.vec, part)
		w.size += len(part)
		if len(rest) > 0 {
			if err := w.flush(); err != nil {
				return err
			}
		}
	}
	return nil
}

// cut appends the pending part of scratch to vec.
func (w *frameWriter) cut() {
	if len(w.scratch) > w.from {
		w.vec = append(w.vec, w.scratch[w.from:])
		w.from = len(w.scratch)
	}
}

func (w *frameWriter) flush() error {
	w.cut()
	if len(w.vec) == 0 {
		return nil
	}

	w.c.writing.Store(true)
	// WriteTo consumes its receiver. It gets a copy of the slice, so that vec can be reused.
	w.writing = w.vec
	_, err := w.writing.WriteTo(w.c.wire)
	w.c.writing.Store(false)
	w.c.writes.Add(1)

	clear(w.vec)
	w.vec = w.vec[:0]
	w.scratch = w.scratch[:0]
	w.from = 0
	w.size = 0
	return err
}
