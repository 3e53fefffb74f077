package transport

import (
	"container/list"
	"errors"
	"net"
	"net/netip"
	"sync"
)

var (
	errTooManyHandshakes = errors.New("transport: too many connections without a handshake")
	errTooSlow           = errors.New("transport: handshake took too long")
)

// pendingConns tracks inbound connections that have not finished their handshake. At the limit,
// it evicts one from the hosts that have the most, so a flood from one host evicts no other's.
//
// Among those, it evicts the one of middle age. Evicting the oldest would let no handshake finish
// in a crowd, as after a restart. Evicting the newest would let stalled connections keep everyone
// out. This way, the older half finishes however long it takes, and a quick handshake, such as a
// member's, finishes before it reaches the middle.
type pendingConns struct {
	max int

	mu     sync.Mutex
	all    *list.List     // of *pendingConn, oldest first
	byHost map[string]int // number of entries in all, by host
	// ending counts the connections that were admitted and have not left. It includes evicted
	// ones whose goroutines are still running.
	ending int
}

// endingFactor limits the inbound handshake goroutines, including those of evicted connections,
// to this multiple of MaxHandshakes. Evicted goroutines exit at once unless the machine is
// overloaded, and then starting more would not help.
const endingFactor = 8

type pendingConn struct {
	raw  net.Conn
	host string
	why  error // set before another goroutine closes raw
	elem *list.Element
}

func newPendingConns(limit int) *pendingConns {
	return &pendingConns{max: limit, all: list.New(), byHost: make(map[string]int)}
}

// admit registers a connection without blocking, evicting another if necessary. It returns nil
// if too many evicted connections are still ending.
func (s *pendingConns) admit(raw net.Conn) *pendingConn {
	st := &pendingConn{raw: raw, host: hostOf(raw.RemoteAddr())}
	s.mu.Lock()
	if s.ending >= endingFactor*s.max {
		s.mu.Unlock()
		return nil
	}

	s.ending++
	var victim *pendingConn
	if s.all.Len() >= s.max {
		victim = s.victimLocked()
		s.removeLocked(victim, errTooManyHandshakes)
	}
	st.elem = s.all.PushBack(st)
	s.byHost[st.host]++
	s.mu.Unlock()

	if victim != nil {
		_ = victim.raw.Close()
	}
	return st
}

// victimLocked returns the connection of middle age among those of the hosts that have the most.
func (s *pendingConns) victimLocked() *pendingConn {
	most := 0
	candidates := 0
	for _, n := range s.byHost {
		if n > most {
			most = n
			candidates = 0
		}
		if n == most {
			candidates += n
		}
	}

	older := candidates / 2
	for e := s.all.Front(); ; e = e.Next() {
		st := e.Value.(*pendingConn)
		if s.byHost[st.host] < most {
			continue
		}
		if older == 0 {
			return st
		}
		older--
	}
}

func (s *pendingConns) drop(st *pendingConn, why error) {
	s.mu.Lock()
	removed := s.removeLocked(st, why)
	s.mu.Unlock()
	if removed {
		_ = st.raw.Close()
	}
}

func (s *pendingConns) removeLocked(st *pendingConn, why error) bool {
	if st.elem == nil {
		return false
	}

	s.all.Remove(st.elem)
	st.elem = nil
	st.why = why
	s.byHost[st.host]--
	if s.byHost[st.host] == 0 {
		delete(s.byHost, st.host)
	}
	return true
}

// leave unregisters a connection and must be called once. It returns the reason that the
// connection was dropped, or nil.
func (s *pendingConns) leave(st *pendingConn) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ending--
	s.removeLocked(st, st.why)
	return st.why
}

// hostOf returns the key by which inbound connections are counted and logged: the address
// without its port. For IPv6 it is the /64 network, all of which one host may own.
func hostOf(a net.Addr) string {
	if a == nil {
		return "unknown" // a custom net.Conn may have no address
	}

	host, _, err := net.SplitHostPort(a.String())
	if err != nil {
		return a.String()
	}
	ip, err := netip.ParseAddr(host)
	if err != nil {
		return host
	}

	ip = ip.Unmap().WithZone("")
	if ip.Is4() {
		return ip.String()
	}
	network, _ := ip.Prefix(64) // 64 fits every IPv6 address
	return network.String()
}
