package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/stelelog/stele/transport"
)

const (
	upgradeTo     = "stele"
	handshakeTime = 5 * time.Second
)

// upgradeListener is a net.Listener without a port. It gives a transport.TCP
// the connections that the host's server has upgraded.
type upgradeListener struct {
	addr   urlAddr
	conns  chan net.Conn
	closed chan struct{}
	once   sync.Once
}

// urlAddr is a URL in the place of host:port.
type urlAddr string

func (urlAddr) Network() string  { return "tcp" }
func (a urlAddr) String() string { return string(a) }

func newUpgradeListener(addr string) *upgradeListener {
	return &upgradeListener{addr: urlAddr(addr), conns: make(chan net.Conn), closed: make(chan struct{})}
}

func (l *upgradeListener) Addr() net.Addr { return l.addr }

func (l *upgradeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *upgradeListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

// pass hands a connection to Accept, whose caller then owns it.
func (l *upgradeListener) pass(c net.Conn) {
	select {
	case l.conns <- c:
	case <-l.closed:
		_ = c.Close()
	}
}

// serveLink upgrades a request: from its answer on, the connection is no longer
// HTTP's. The deadlines that the host's server gave it end with that.
func (t *Transport) serveLink(w http.ResponseWriter, r *http.Request) {
	if r.Header.Get("Upgrade") != upgradeTo {
		w.WriteHeader(http.StatusUpgradeRequired)
		return
	}

	raw, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil { // HTTP/2, or a middleware that hides the connection
		t.cfg.Log.Error("cannot upgrade a connection", "error", err)
		w.WriteHeader(http.StatusNotImplemented)
		return
	}

	welcome := &http.Response{
		StatusCode: http.StatusSwitchingProtocols,
		ProtoMajor: 1,
		ProtoMinor: 1,
		Header: http.Header{
			"Connection":  {"Upgrade"},
			"Upgrade":     {upgradeTo},
			headerVersion: {version},
		},
	}
	_ = raw.SetWriteDeadline(time.Now().Add(handshakeTime))
	err = welcome.Write(raw)
	_ = raw.SetWriteDeadline(time.Time{})
	if err != nil || buffered.Reader.Buffered() > 0 { // a correct peer sends nothing before the response
		_ = raw.Close()
		return
	}

	t.listener.pass(raw)
}

// dial is the dialer of the transport.TCP: it asks a peer for an upgrade.
func (t *Transport) dial(ctx context.Context, _, to string) (net.Conn, error) {
	r, err := http.NewRequestWithContext(ctx, http.MethodGet, to+pathLink, nil)
	if err != nil {
		return nil, err
	}
	r.Header = http.Header{"Connection": {"Upgrade"}, "Upgrade": {upgradeTo}}
	t.introduce(r.Header)

	answer, err := t.cfg.HTTP.RoundTrip(r)
	if err != nil {
		return nil, err
	}

	wire, ok := answer.Body.(io.ReadWriteCloser)
	switch {
	case answer.StatusCode != http.StatusSwitchingProtocols || !ok:
		_ = answer.Body.Close()
		return nil, rejected(to, answer)
	case answer.Header.Get(headerVersion) != version:
		_ = wire.Close()
		return nil, &transport.HandshakeError{Addr: to, Reason: transport.RefusedVersion}
	}
	return upgraded{wire, urlAddr(to)}, nil
}

// upgraded is the client's end of an upgraded connection. It needs no deadlines,
// because a transport.TCP interrupts a wait by closing the connection.
type upgraded struct {
	io.ReadWriteCloser
	to urlAddr
}

func (u upgraded) LocalAddr() net.Addr              { return urlAddr("") }
func (u upgraded) RemoteAddr() net.Addr             { return u.to }
func (u upgraded) SetDeadline(time.Time) error      { return errNoDeadlines }
func (u upgraded) SetReadDeadline(time.Time) error  { return errNoDeadlines }
func (u upgraded) SetWriteDeadline(time.Time) error { return errNoDeadlines }

var errNoDeadlines = fmt.Errorf("httptransport: %w", http.ErrNotSupported)
