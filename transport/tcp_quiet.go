package transport

import (
	"net"
	"sync/atomic"
	"time"

	"github.com/stelelog/stele/internal/network/quiet"
)

// Pings every second cost a device on a metered link more than all its records, and those of a thousand clients cost a
// member much of a core. While its client is quiet (see package internal/network/quiet), the dialer therefore sends quiet pings,
// which name a depth. The acceptor answers each at once with one of its own, and both then ping at the pace of that
// depth. An ordinary ping of the dialer ends that. A release that does not know the depth takes the ping for an ordinary
// one and never sends it, so a connection to that release stays as it is.

// A pace says how long each end of a quiet connection may send nothing.
type pace struct {
	acceptor time.Duration // keeps the mapping of a NAT, and bounds how long the dialer waits on a dead connection
	dialer   time.Duration // its pings only show that it has not vanished

	// How much longer than PeerTimeout each end may be silent.
	acceptorSilence, dialerSilence time.Duration
}

// paceOf returns the pace of a depth. The zero pace pings at every tick.
func paceOf(depth quiet.Depth) pace {
	switch depth {
	case quiet.Light:
		return pace{
			acceptor:        2 * time.Second,
			dialer:          20 * time.Second,
			acceptorSilence: time.Second, // a member may pause for as long as with a ping every second
			dialerSilence:   20 * time.Second,
		}
	case quiet.Deep:
		return pace{
			acceptor:        25 * time.Second,
			dialer:          150 * time.Second,
			acceptorSilence: 25 * time.Second,
			dialerSilence:   180 * time.Second, // its link may first have to wake up
		}
	default:
		return pace{}
	}
}

const (
	// overdueAfter is the silence after which the acceptor has missed a ping at the depth Light.
	overdueAfter = 3 * time.Second
	// deepIdleTimeout is the least IdleTimeout of a connection that has had the depth Deep. A mirror that calls every few
	// minutes would otherwise pay for a handshake each time, which costs more than the pings.
	deepIdleTimeout = 30 * time.Minute
)

// quietness is a connection's part in that exchange.
type quietness struct {
	peer    atomic.Uint32 // the quiet.Depth of the peer's latest keep-alive
	wasDeep atomic.Bool   // any of them had the depth Deep
	asked   quiet.Depth   // of the dialer's latest keep-alive; owned by watch
}

func (c *conn) peerDepth() quiet.Depth { return quiet.Depth(c.quiet.peer.Load()) }

func (c *conn) peerIsQuiet() bool { return c.peerDepth() != quiet.Awake }

// quietConn implements quiet.Connection.
type quietConn conn

func (c *quietConn) IsQuiet() bool { return (*conn)(c).peerIsQuiet() && !(*conn)(c).closed() }

// noteKeepAlive handles a ping that is no receipt.
func (c *conn) noteKeepAlive(depth quiet.Depth) {
	// Only clients are quiet, and they only make calls.
	if c.lane != laneCalls {
		return
	}

	was := quiet.Depth(c.quiet.peer.Swap(uint32(depth)))
	if depth == quiet.Deep && !c.quiet.wasDeep.Swap(true) {
		stopSystemKeepAlive(c.under)
	}

	// Each quiet ping gets a response, because a receipt may have replaced the previous one in the queue.
	if !c.dialed && (depth != quiet.Awake || was != quiet.Awake) {
		c.out.ping(keepAlive(depth))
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

// acceptorCadence returns the cadence of an accepted connection whose peer has a depth.
func acceptorCadence(peer quiet.Depth) cadence {
	pace := paceOf(peer)
	return cadence{
		payload:   keepAlive(peer),
		pingAfter: pace.acceptor,
		patience:  pace.dialerSilence,
	}
}

// dialerCadence returns the cadence of a dialed connection. wants is the depth of its client, asked what that was at the
// previous tick, and peer what the acceptor has agreed to.
func dialerCadence(wants, asked, peer quiet.Depth) cadence {
	c := cadence{payload: keepAlive(wants)}
	if peer == quiet.Awake {
		return c
	}

	pace := paceOf(peer)
	c.patience = pace.acceptorSilence
	c.waking = wants == quiet.Awake
	if wants == peer && asked == peer {
		c.pingAfter = pace.dialer
	}
	return c
}

// nextCadence returns the cadence for this tick. depth is that of the local node.
func (c *conn) nextCadence(depth quiet.Depth) cadence {
	if !c.dialed {
		return acceptorCadence(c.peerDepth())
	}

	asked := c.quiet.asked
	c.quiet.asked = depth
	return dialerCadence(depth, asked, c.peerDepth())
}

// becameOverdue reports whether the latest tick has found that the acceptor of a connection for calls has missed a ping.
func (c *conn) becameOverdue() bool {
	return c.link != nil && c.lane == laneCalls && c.watched.silent == c.ticks(overdueAfter)
}

// idleTimeout returns the time after which the connection is closed if nothing uses it.
func (c *conn) idleTimeout() time.Duration {
	if c.quiet.wasDeep.Load() {
		return max(c.t.cfg.IdleTimeout, deepIdleTimeout)
	}
	return c.t.cfg.IdleTimeout
}
