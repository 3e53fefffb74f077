package transport

import (
	"errors"
	"io"
	"time"

	"github.com/stelelog/stele/internal/notify"
)

// errNoSpace reports that a request was left unread, because its user's quota or the request pool has no space for it.
var errNoSpace = errors.New("transport: no space for the request")

// An intake is what the reader of a connection knows about a client's requests.
type intake struct {
	fromClient bool
	reserved   *reservation  // of the request that was read last, until takeReservation
	perByte    time.Duration // how long each byte of the last request above readBuffer took to arrive
}

// isClient reports whether a peer that has dialed is a client, with whatever credential. Only a client has no address.
func isClient(p *Peer, l lane) bool { return p.Addr == "" && l == laneCalls }

// takeReservation returns the space of the request that was read last, or nil. The caller must release it.
func (in *intake) takeReservation() *reservation {
	r := in.reserved
	in.reserved = nil
	return r
}

// readFrame reads the next frame. A client's request first needs space in its quota and in the request pool, which
// execute releases. One that gets none is rejected here.
func (c *conn) readFrame(limit int) (frameKind, []byte, error) {
	for {
		if err := c.awaitFrame(); err != nil {
			return 0, nil, err
		}
		if !c.intake.fromClient {
			return readFrame(c.br, &c.header, limit)
		}

		header, err := c.br.Peek(frameHeaderSize)
		if err != nil {
			return 0, nil, err
		}
		kind, n, err := parseFrameHeader(header, limit)
		if err != nil || kind != frameRequest {
			return readFrame(c.br, &c.header, maxHandshakeBody) // the largest other frame is an identity
		}

		payload, err := c.readRequest(n)
		if !errors.Is(err, errNoSpace) {
			return frameRequest, payload, err
		}

		id, err := skipRequest(c.br, n)
		if err == nil {
			err = c.rejectCall(id)
		}
		if err != nil {
			return 0, nil, err
		}
	}
}

// readRequest reads a client's request whose payload has n bytes, or returns errNoSpace.
func (c *conn) readRequest(n int) ([]byte, error) {
	if c.quota != nil && !c.quota.admit(c.ctx, n) {
		return nil, errNoSpace
	}
	if n <= smallMessage {
		_, payload, err := readFrame(c.br, &c.header, n)
		return payload, err
	}

	class, err := c.classifyNext(n)
	if err != nil {
		return nil, err
	}

	r := c.t.requests.reserve(class, n)
	if !c.awaitSpace(r) {
		r.release()
		c.quota.release(n)
		return nil, errNoSpace
	}

	c.intake.reserved = r
	defer r.noteArrived()
	return c.readReserved(n)
}

// classifyNext times the start of the next request, as far as the connection's buffer holds it, and returns its class.
func (c *conn) classifyNext(n int) (requestClass, error) {
	began := time.Now()
	start, err := c.br.Peek(min(frameHeaderSize+n, readBuffer))
	if err != nil {
		return 0, err
	}

	// The start may have been waiting in the socket, so the previous request counts too.
	perByte := max(time.Since(began)/time.Duration(len(start)), c.intake.perByte)
	return classifyRequest(n, perByte), nil
}

// awaitSpace waits until r is granted. It gives up if the connection closes or the pool is stuck, because the client's
// heartbeats wait behind the request, and another member may be able to serve it.
func (c *conn) awaitSpace(r *reservation) bool {
	if notify.Closed(r.granted) {
		return true
	}

	ticker := time.NewTicker(pauseReportEvery)
	defer ticker.Stop()
	defer func() { c.arrival = arrival{begun: true} }() // the wait says nothing about the link's rate

	for !r.isStuck(c.t.cfg.PeerTimeout) {
		select {
		case <-r.granted:
			return true
		case <-c.ctx.Done():
			return false
		case <-ticker.C:
			// Without receipts, the client would take this node for dead and send its requests again. A lower rate
			// would make it take the link for thin.
			c.out.ping(appendReceipt(nil, thinRate))
		}
	}

	c.t.stats.limited.Add(1)
	return false
}

// readReserved reads a request into one buffer. Since its space is reserved, the buffer need not grow in steps.
func (c *conn) readReserved(n int) ([]byte, error) {
	frame := make([]byte, frameHeaderSize+n)
	began := time.Now()
	if _, err := io.ReadFull(c.br, frame); err != nil {
		return nil, err
	}
	if len(frame) > readBuffer {
		c.intake.perByte = time.Since(began) / time.Duration(n)
	}

	_, payload, err := decodeFrame(frame, n)
	return payload, err
}
