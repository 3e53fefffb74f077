package transport

import (
	"net"
	"sync"
	"time"
)

// maxNotedAddrs bounds the addresses about which dials remember something.
const maxNotedAddrs = 1024

// slowPaths remembers the addresses that took longer than DialTimeout for their first byte. The zero value is ready to use.
type slowPaths struct {
	mu     sync.Mutex
	delays map[string]time.Duration
	late   map[string]*attempt // at most one expired attempt for each address, which may yet get a response
}

// delay returns how long an address took to respond, or 0 if it is not known to be slow.
func (s *slowPaths) delay(addr string) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.delays[addr]
}

// note records how long an address took to respond.
func (s *slowPaths) note(addr string, delay, usual time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()

	// An attempt from before an outage would get its response late, although the path is fast.
	if a := s.late[addr]; a != nil {
		a.cancel()
	}

	if delay < usual {
		delete(s.delays, addr)
		return
	}
	if s.delays == nil || len(s.delays) >= maxNotedAddrs {
		s.delays = make(map[string]time.Duration)
	}
	s.delays[addr] = delay
}

// forget drops the delay of an address that has not responded even within it, and so may be dead.
func (s *slowPaths) forget(addr string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.delays, addr)
}

// watch registers an expired attempt, unless its address has one already.
func (s *slowPaths) watch(a *attempt) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.late[a.to.addr] != nil || len(s.late) >= maxNotedAddrs {
		return false
	}
	if s.late == nil {
		s.late = make(map[string]*attempt)
	}
	s.late[a.to.addr] = a
	return true
}

func (s *slowPaths) unwatch(a *attempt) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.late, a.to.addr)
}

// A watchedConn reports the bytes of a handshake.
type watchedConn struct {
	net.Conn
	onRead  func(n int) // called after bytes have arrived
	onWrite func(n int) // called before bytes are sent
}

func (w *watchedConn) Read(p []byte) (int, error) {
	n, err := w.Conn.Read(p)
	if n > 0 && w.onRead != nil {
		w.onRead(n)
	}
	return n, err
}

func (w *watchedConn) Write(p []byte) (int, error) {
	if w.onWrite != nil {
		w.onWrite(len(p))
	}
	return w.Conn.Write(p)
}

// release ends the reports of the handshake. It must precede the goroutines that read and write c.
func (w *watchedConn) release(c *conn) {
	w.onWrite = nil
	if c.encrypted() {
		w.onRead = c.noteCiphertext
		return
	}

	w.onRead = nil
	c.wire = w.Conn // only a bare socket writes several buffers in one system call
}

const (
	// bytesPerTimeout is how many bytes of an inbound handshake add one HandshakeTimeout to its steps. By default that
	// suits a tenth of 16 kbit/s, because a member opens its connections all at once.
	bytesPerTimeout = 600
	// maxTimeouts limits a whole inbound handshake to this multiple of HandshakeTimeout.
	maxTimeouts = 15
)

// limitInbound calls expire if the handshake on the returned connection takes too long. The caller must call stop.
//
// A step begins when this side sends, which it does only after a whole and valid message. A peer therefore gains next
// to nothing by sending single bytes.
func limitInbound(raw net.Conn, timeout time.Duration, expire func()) (_ *watchedConn, stop func() bool) {
	timer := time.AfterFunc(timeout, expire)
	step := time.Now()
	end := step.Add(maxTimeouts * timeout)

	bytes := 0
	count := func(n int) {
		bytes = min(bytes+n, maxTimeouts*bytesPerTimeout)
		limit := timeout * time.Duration(1+bytes/bytesPerTimeout)
		timer.Reset(min(limit-time.Since(step), time.Until(end)))
	}
	return &watchedConn{
		Conn:   raw,
		onRead: count,
		onWrite: func(n int) {
			step = time.Now()
			count(n)
		},
	}, timer.Stop
}
