// Httptransport is a transport.Transport that a host wrote itself, so that its
// own http.ServeMux, http.Server and http.Transport are the only network that a
// node has: one address, one port, one place for TLS and for middleware. Copy
// every file but main.go, cluster.go and host.go, which show it at work:
//
//	go run ./examples/httptransport
//
// It is the sample of a whole transport. If you only want to share your HTTP
// port, use package transport/httptransport, as examples/eventstream does.
//
// # How one maps to the other
//
//	Addr         the URL at which the handler is mounted: http://10.0.0.7:8080/stele/
//	Call         POST /stele/call, who calls, method and timeout in headers, 200
//	             answers; 403 if the two nodes do not fit; 422 is the handler's
//	             error; the caller hangs up to cancel
//	Send         GET /stele/_stele, upgraded: a connection for each peer and
//	             class, so that bulk never delays a heartbeat
//	OpenStream   GET /stele/_stele, upgraded: a connection for each stream
//
// Calls are ordinary requests, which the host's middleware, logs and metrics
// see. Package httptransport upgrades the other connections, and a transport.TCP
// does the rest: identities, queues, pings, back-off and back-pressure.
//
// # What an error of a call says
//
// A call was not executed if there was no connection, or if the status says so.
// It was executed if the handler's response arrived. In all other cases it may
// have been, so nothing here may send a call twice. net/http repeats a POST only
// if no byte of it was written.
//
// # What the host must know
//
// HTTP/1.1 on both sides: an upgrade needs it. Middleware must let a
// ResponseController find the connection (method Unwrap). The timeouts of the
// server, meant for pages, are lifted for these requests. The identity check
// rejects misconfigured peers, but not attackers: for that, give the server and
// Config.HTTP certificates, and use https in the addresses. Requests from other
// machines are refused unless the server has verified their certificate.
//
// # Goroutines
//
// The server's, one for each call that is served, and those of transport.TCP.
// All end with Close, which waits for them.
package main

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/transport"
	"github.com/stelelog/stele/transport/httptransport"
)

const (
	maxAddr       = 255 // what a handshake can carry of an address, in bytes
	handshakeTime = 5 * time.Second
)

// Config configures New. Addr has no default.
type Config struct {
	// Addr is the URL at which peers reach this Transport: where the host
	// mounted it, with a slash at the end, like http://10.0.0.7:8080/stele/.
	Addr string
	// HTTP makes the calls. It must speak HTTP/1.1, and belongs to this
	// Transport: Close closes its idle connections. It is what http.Client
	// wraps; the client itself would add redirects, cookies and a timeout, and
	// a call must be made once. Frames and streams use only its TLSClientConfig.
	// Default: NewHTTP().
	HTTP *http.Transport
	// MaxFrame limits a frame, a request and an answer, in bytes; it must be
	// equal on all nodes. Default transport.DefaultMaxFrame, which a Node needs.
	MaxFrame int
	// Log receives the panics of handlers. Default slog.Default().
	Log *slog.Logger
}

// NewHTTP returns the default of Config.HTTP.
func NewHTTP() *http.Transport {
	h1 := new(http.Protocols)
	h1.SetHTTP1(true)
	return &http.Transport{
		Protocols:           h1,
		DialContext:         (&net.Dialer{Timeout: handshakeTime}).DialContext,
		TLSHandshakeTimeout: handshakeTime,
		MaxIdleConnsPerHost: 64, // calls that overlap each need one
		IdleConnTimeout:     time.Minute,
		DisableCompression:  true,
	}
}

// Transport is a transport.Transport that is also an http.Handler.
type Transport struct {
	cfg      Config
	listener *httptransport.Listener
	links    *transport.TCP                     // frames and streams
	handler  transport.Handler                  // set once, before self
	self     atomic.Pointer[transport.Identity] // nil before Start
	ctx      context.Context                    // ends when Close begins
	cancel   context.CancelFunc

	mu struct {
		sync.Mutex
		closed bool
		stats  transport.Stats // what links does not count
	}
	// wg counts requests that are served and calls that are made. It only grows
	// under mu while not closed.
	wg sync.WaitGroup
}

var _ transport.Transport = (*Transport)(nil)

// New makes a Transport. Mount it, then give it to the node, which starts and
// closes it. Requests before Start or after Close get the status 503.
func New(cfg Config) (*Transport, error) {
	if cfg.HTTP == nil {
		cfg.HTTP = NewHTTP()
	}
	if cfg.MaxFrame == 0 {
		cfg.MaxFrame = transport.DefaultMaxFrame
	}
	if cfg.Log == nil {
		cfg.Log = slog.Default()
	}
	if n := len(cfg.Addr); n > maxAddr {
		return nil, fmt.Errorf("httptransport: Config.Addr has %d bytes, want at most %d", n, maxAddr)
	}

	t := &Transport{cfg: cfg, listener: httptransport.Listen(cfg.Addr)}
	t.ctx, t.cancel = context.WithCancel(context.Background())
	var err error
	t.links, err = transport.NewTCP(transport.TCPConfig{
		Listener:     t.listener,
		Dialer:       httptransport.Dialer(cfg.HTTP.TLSClientConfig),
		MaxFrame:     cfg.MaxFrame,
		TrustNetwork: true, // ServeHTTP has turned strangers away
		Logger:       zap.New(stele.NewSlogCore(cfg.Log.Handler())),
	})
	return t, err
}

// Start implements transport.Transport. The host's server listens already.
func (t *Transport) Start(id transport.Identity, h transport.Handler) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if err := t.links.Start(id, h); err != nil {
		return err
	}
	t.handler = h
	t.self.Store(&id)
	return nil
}

// SetIdentity implements transport.Transport.
func (t *Transport) SetIdentity(id transport.Identity) {
	if id.Validate() != nil || t.self.Load() == nil {
		return
	}
	t.self.Store(&id)
	t.links.SetIdentity(id)
}

// Addr implements transport.Transport.
func (t *Transport) Addr() string { return t.cfg.Addr }

// Send implements transport.Transport.
func (t *Transport) Send(to string, class transport.Class, frame []byte) {
	t.links.Send(to, class, frame)
}

// OpenStream implements transport.Transport.
func (t *Transport) OpenStream(ctx context.Context, to, method string) (transport.Stream, error) {
	return t.links.OpenStream(ctx, to, method)
}

// Stats implements transport.Transport.
func (t *Transport) Stats() transport.Stats {
	s := t.links.Stats()
	t.mu.Lock()
	defer t.mu.Unlock()
	s.Calls += t.mu.stats.Calls
	s.CallsServed += t.mu.stats.CallsServed
	s.Refused += t.mu.stats.Refused
	s.Corrupt += t.mu.stats.Corrupt
	return s
}

func (t *Transport) count(what func(s *transport.Stats)) {
	t.mu.Lock()
	defer t.mu.Unlock()
	what(&t.mu.stats)
}

// Close implements transport.Transport. Everything that can block looks at
// t.ctx, or at the listener, which the links close.
func (t *Transport) Close() error {
	t.mu.Lock()
	t.mu.closed = true
	t.cancel()
	t.mu.Unlock()

	err := t.links.Close()
	t.wg.Wait()
	t.cfg.HTTP.CloseIdleConnections()
	return err
}

// enter registers a request, which Close awaits until t.wg.Done. It returns false before Start and after Close.
func (t *Transport) enter() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.mu.closed || t.self.Load() == nil {
		return false
	}
	t.wg.Add(1)
	return true
}

// mayBegin is like enter, but returns why a call cannot begin.
func (t *Transport) mayBegin(ctx context.Context) error {
	switch {
	case ctx.Err() != nil && t.ctx.Err() == nil:
		return ctx.Err()
	case t.enter():
		return nil
	case t.ctx.Err() != nil:
		return transport.ErrClosed
	}
	return errors.New("httptransport: not started")
}
