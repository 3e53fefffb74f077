package transport

import (
	"net"
	"sync/atomic"
	"time"
)

// Pings every second cost a device on a metered link more than all its records. While its client is quiet (see package
// internal/quiet), the dialer therefore sends quiet pings. The acceptor answers each at once with one of its own, and
// both then ping rarely. An ordinary ping of the dialer ends that. Release 0.12.0 takes a quiet ping for an ordinary one
// and never sends one, so a connection to it stays as it is.

const (
	// quietPingEvery is the longest that the acceptor of a quiet connection sends nothing. That keeps the mapping of a
	// NAT, and bounds how long the dialer waits for a response on a dead connection.
	quietPingEvery = 25 * time.Second
	// quietReplyEvery is the same for the dialer, whose pings only show that it has not vanished.
	quietReplyEvery = 150 * time.Second
	// quietGrace is how late the dialer's ping may be. Its link may first have to wake up.
	quietGrace = 30 * time.Second
	// quietIdleTimeout is the least IdleTimeout of a connection that has been quiet. A mirror that calls every few
	// minutes would otherwise pay for a handshake each time, which costs more than the pings.
	quietIdleTimeout = 30 * time.Minute
)

// quietness is a connection's part in that exchange.
type quietness struct {
	peer  atomic.Bool // the peer's latest keep-alive was a quiet ping
	ever  atomic.Bool // any of them was
	asked bool        // the dialer's latest keep-alive was one; owned by watch
}

// quietConn implements quiet.Connection.
type quietConn conn

func (c *quietConn) IsQuiet() bool { return c.quiet.peer.Load() && !(*conn)(c).closed() }

// noteKeepAlive handles a ping that is no receipt.
func (c *conn) noteKeepAlive(isQuiet bool) {
	// Only clients are quiet, and they only make calls.
	if c.lane != laneCalls {
		return
	}

	was := c.quiet.peer.Swap(isQuiet)
	if isQuiet && !c.quiet.ever.Swap(true) {
		stopSystemKeepAlive(c.under)
	}

	// Each quiet ping gets a response, because a receipt may have replaced the previous one in the queue.
	if !c.dialed && (isQuiet || was) {
		c.out.ping(keepAlive(isQuiet))
	}
}

// stopSystemKeepAlive turns off the probes of the operating system. Package net has both ends send one after 15 s without
// traffic, which would double the cost of a quiet connection. The pings do the same job.
func stopSystemKeepAlive(c net.Conn) {
	if watched, ok := c.(*watchedConn); ok {
		c = watched.Conn
	}
	if host, ok := c.(*hostConn); ok {
		c = host.Conn
	}
	if socket, ok := c.(*net.TCPConn); ok {
		_ = socket.SetKeepAlive(false) // a failure costs only traffic
	}
}

// A cadence says what a connection does at one tick.
type cadence struct {
	payload   []byte        // of its ping
	pingAfter time.Duration // without a write; 0 pings at every tick
	patience  time.Duration // for a silent peer, on top of PeerTimeout
	waking    bool          // the peer has yet to learn that the quiet is over
}

// acceptorCadence returns the cadence of an accepted connection.
func acceptorCadence(peerIsQuiet bool) cadence {
	if !peerIsQuiet {
		return cadence{}
	}
	return cadence{
		payload:   keepAlive(true),
		pingAfter: quietPingEvery,
		patience:  quietReplyEvery + quietGrace,
	}
}

// dialerCadence returns the cadence of a dialed connection. wants says that its client is quiet, and asked that it also
// was at the previous tick.
func dialerCadence(wants, asked, peerIsQuiet bool) cadence {
	c := cadence{payload: keepAlive(wants)}
	if !peerIsQuiet {
		return c
	}

	c.patience = quietPingEvery
	c.waking = !wants
	if wants && asked {
		c.pingAfter = quietReplyEvery
	}
	return c
}

// nextCadence returns the cadence for this tick. clientIsQuiet is about the local node.
func (c *conn) nextCadence(clientIsQuiet bool) cadence {
	if !c.dialed {
		return acceptorCadence(c.quiet.peer.Load())
	}

	asked := c.quiet.asked
	c.quiet.asked = clientIsQuiet
	return dialerCadence(clientIsQuiet, asked, c.quiet.peer.Load())
}

// idleTimeout returns the time after which the connection is closed if nothing uses it.
func (c *conn) idleTimeout() time.Duration {
	if c.quiet.ever.Load() {
		return max(c.t.cfg.IdleTimeout, quietIdleTimeout)
	}
	return c.t.cfg.IdleTimeout
}
