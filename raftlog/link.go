package raftlog

import (
	"sync/atomic"
	"time"
)

// link tracks whether this host and one other can hear each other. It does no I/O.
//
// Each side picks a session id and echoes the other's. The link is up while the
// remote echoes the local id. Within a session, records arrive once and in order.
// Nothing is retransmitted: a gap ends the session, as does silence or a restart.
// The side that notices picks a new id, which ends the session on the other side too.
type link struct {
	node          NodeID
	newID         func() uint64 // never returns 0 or an earlier id
	local, remote uint64        // session ids; remote is 0 while the node is silent
	process       uint64        // of the remote
	heard         int           // tick of the last valid ping
	busy, full    bool          // as of that ping
	timeout       time.Duration // election timeout of the remote; 0 if it does not say
	session       *session      // nil while the link is down
	sleepers      int           // sleeping replicas that depend on this link
}

// session is one period in which a link is up.
type session struct {
	heard          atomic.Int64 // link.heard, for Group.Status
	sent, received uint64       // records
	unsent         []sleepRecord
}

// linkEvents is a set of changes to a link.
type linkEvents uint8

const (
	linkReset linkEvents = 1 << iota // the session ended, but the node seems healthy
	linkLost                         // the node is silent, has restarted, or does not hear this one
	linkUp                           // a session began
)

func (k *link) up() bool { return k != nil && k.session != nil }

func (k *link) endSession() { k.session, k.local = nil, k.newID() }

// receive handles a ping at tick now and returns the records to act on.
func (k *link) receive(p ping, now int) (events linkEvents, records []sleepRecord) {
	if k.up() && p.session != k.remote {
		switch {
		case p.echo != 0 && p.echo != k.local:
			return 0, nil // from an earlier session
		case p.echo == 0 || p.process != k.process:
			events = linkLost
		default:
			events = linkReset
		}
		k.endSession()
	}
	if k.up() && p.echo != k.local {
		return 0, nil // sent before this session began
	}
	k.remote, k.process, k.heard, k.busy = p.session, p.process, now, p.busy
	k.full, k.timeout = p.full, p.timeout
	if p.echo != k.local {
		return events, nil
	}
	if !k.up() {
		k.session, events = new(session), linkUp
	}
	s := k.session
	s.heard.Store(int64(now))
	switch {
	case p.sequence > s.received:
		k.endSession()
		return linkReset, nil
	case p.sequence < s.received:
		return events, nil // duplicate
	}
	s.received += uint64(len(p.records))
	return events, p.records
}

// expire takes the link down after timeout ticks of silence.
func (k *link) expire(now, timeout int) linkEvents {
	if now-k.heard < timeout {
		return 0
	}
	k.remote = 0
	if !k.up() {
		return 0
	}
	k.endSession()
	return linkLost
}

func (k *link) hasUnsent() bool { return k.up() && len(k.session.unsent) > 0 }

// nextPing returns a ping with up to limit unsent records, and counts them as sent.
func (k *link) nextPing(process uint64, limit int) ping {
	p := ping{process: process, session: k.local, echo: k.remote}
	if s := k.session; s != nil {
		n := min(limit, len(s.unsent))
		p.sequence, p.records = s.sent, s.unsent[:n:n]
		s.sent += uint64(n)
		if s.unsent = s.unsent[n:]; len(s.unsent) == 0 {
			s.unsent = nil
		}
	}
	return p
}
