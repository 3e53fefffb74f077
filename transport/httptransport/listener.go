package httptransport

import (
	"bytes"
	"context"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/stelelog/stele/internal/network/netaddr"
)

const (
	// maxWaiting bounds the requests that wait for the node. Once the node has accepted a
	// connection, its own limits on handshakes apply.
	maxWaiting = 1024
	// waitTimeout bounds each wait for the node. It is below the dial timeout of a peer, so that the
	// peer learns why it got no connection.
	waitTimeout = time.Second
	// writeTimeout bounds the write of the response, which blocks only if the peer has not read earlier ones.
	writeTimeout = 3 * time.Second
)

// A Listener is an [http.Handler] that upgrades the requests of peers, and a [net.Listener] that
// returns their connections. It is safe for concurrent use.
//
// It serves one node, which closes it. Before the node has opened and after it has closed,
// requests get the status 503. To open the node again, route Path to a new Listener.
//
// At most 1,024 requests wait for the node, each for about a second. The node then allows 512
// connections at a time that have not authenticated, each for 3 s unless its handshake advances.
type Listener struct {
	addr    netaddr.HTTP
	conns   chan net.Conn
	waiting chan struct{} // holds one element for each request that waits for the node

	start   func()
	started chan struct{} // closed by the first Accept
	close   context.CancelFunc
	open    context.Context // canceled by Close
}

// Listen returns a listener for one call of stele.Open. It opens no port: mount it on your server at
// [Path]. addr is the address at which other nodes reach that server, in a form that [Dialer] accepts.
func Listen(addr string) *Listener {
	l := &Listener{
		addr:    netaddr.HTTP(addr),
		conns:   make(chan net.Conn),
		waiting: make(chan struct{}, maxWaiting),
		started: make(chan struct{}),
	}
	l.start = sync.OnceFunc(func() { close(l.started) })
	l.open, l.close = context.WithCancel(context.Background())
	return l
}

// Addr returns the address that was passed to Listen.
func (l *Listener) Addr() net.Addr { return l.addr }

// Accept waits for the next upgraded connection. After Close it returns [net.ErrClosed].
func (l *Listener) Accept() (net.Conn, error) {
	l.start()

	select {
	case conn := <-l.conns:
		return conn, nil
	case <-l.open.Done():
		return nil, net.ErrClosed
	}
}

// Close interrupts Accept and declines further requests. It closes neither the server nor the
// connections that Accept has returned. It is idempotent, and always returns nil.
func (l *Listener) Close() error {
	l.close()
	return nil
}

// ServeHTTP upgrades a peer's request, whatever its path, and returns once the node has the
// connection. It responds with 426 to any other request, and with 501 if middleware hides the
// connection from [http.ResponseController].
func (l *Listener) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if !wantsUpgrade(r) {
		decline(w, http.StatusUpgradeRequired)
		return
	}
	if !l.awaitStart() {
		decline(w, http.StatusServiceUnavailable)
		return
	}

	conn, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		decline(w, http.StatusNotImplemented)
		return
	}

	// The write takes no place among the waiting requests, so peers that do not read cannot keep others out.
	if confirmUpgrade(conn, r) != nil || !l.handOver(withBuffered(conn, buffered.Reader)) {
		_ = conn.Close()
	}
}

func wantsUpgrade(r *http.Request) bool {
	return strings.EqualFold(r.Header.Get("Upgrade"), upgradeTo) && r.Header.Get(headerSubprotocol) == subprotocol
}

func decline(w http.ResponseWriter, status int) {
	w.Header().Set(headerDeclined, subprotocol)
	http.Error(w, declined[status], status)
}

// confirmUpgrade writes the response to r, and leaves conn without deadlines.
func confirmUpgrade(conn net.Conn, r *http.Request) error {
	h := upgradeHeader()
	h.Set(headerAccept, acceptValue(r.Header.Get(headerKey)))

	response := bytes.NewBufferString("HTTP/1.1 101 Switching Protocols\r\n")
	_ = h.Write(response) // a Buffer cannot fail
	response.WriteString("\r\n")

	// The host's connections need not support deadlines.
	_ = conn.SetWriteDeadline(time.Now().Add(writeTimeout))
	_, err := conn.Write(response.Bytes())
	_ = conn.SetDeadline(time.Time{})
	return err
}

// awaitStart reports whether a node is accepting connections. It waits for one that is about to.
func (l *Listener) awaitStart() bool {
	return l.wait(func(ctx context.Context) bool {
		select {
		case <-l.started:
			return true
		case <-ctx.Done():
			return false
		}
	})
}

// handOver reports whether Accept has taken conn.
func (l *Listener) handOver(conn net.Conn) bool {
	return l.wait(func(ctx context.Context) bool {
		select {
		case l.conns <- conn:
			return true
		case <-ctx.Done():
			return false
		}
	})
}

// wait returns the result of f, whose context ends after waitTimeout or with Close. It returns false
// at once if the listener is closed or too many requests are waiting.
func (l *Listener) wait(f func(ctx context.Context) bool) bool {
	select {
	case l.waiting <- struct{}{}:
		defer func() { <-l.waiting }()
	default:
		return false
	}

	ctx, cancel := context.WithTimeout(l.open, waitTimeout)
	defer cancel()
	return ctx.Err() == nil && f(ctx)
}
