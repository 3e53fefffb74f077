// Package wrap guards the host's network and metrics code with hostcall. Each
// function returns nil for nil. Package transport guards connections.
package wrap

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"net"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/stelelog/stele/internal/hostcall"
	"github.com/stelelog/stele/transport"
)

type dialer = func(ctx context.Context, network, addr string) (net.Conn, error)

// Dialer guards dial.
func Dialer(s *hostcall.Site, dial dialer) dialer {
	if dial == nil {
		return nil
	}
	return func(ctx context.Context, network, addr string) (conn net.Conn, err error) {
		err = s.DoContext(ctx, func() error { conn, err = dial(ctx, network, addr); return err })
		return conn, err
	}
}

// TLS guards cfg.Load without changing cfg.
func TLS(s *hostcall.Site, cfg *transport.TLS) *transport.TLS {
	if cfg == nil || cfg.Load == nil {
		return cfg
	}
	guarded := *cfg
	guarded.Load = func() (cert tls.Certificate, roots *x509.CertPool, err error) {
		err = s.Do(func() error { cert, roots, err = cfg.Load(); return err })
		return cert, roots, err
	}
	return &guarded
}

// Secrets guards load.
func Secrets(s *hostcall.Site, load func() (transport.Secrets, error)) func() (transport.Secrets, error) {
	if load == nil {
		return nil
	}
	return func() (secrets transport.Secrets, err error) {
		err = s.Do(func() error { secrets, err = load(); return err })
		return secrets, err
	}
}

// Listener guards the Accept and Close methods of l.
func Listener(s *hostcall.Site, l net.Listener) net.Listener {
	if l == nil {
		return nil
	}
	open, cancel := context.WithCancel(context.Background())
	return &listener{l, s, open, cancel}
}

type listener struct {
	net.Listener
	site   *hostcall.Site
	open   context.Context // ends with Close
	cancel context.CancelFunc
}

func (l *listener) Accept() (conn net.Conn, err error) {
	err = l.site.DoContext(l.open, func() error { conn, err = l.Listener.Accept(); return err })
	return conn, err
}

func (l *listener) Close() error {
	l.cancel()
	return l.site.Do(l.Listener.Close)
}

// Transport guards t. A panic loses the frame or fails the call.
func Transport(s *hostcall.Site, t transport.Transport) transport.Transport {
	if t == nil {
		return nil
	}
	return &guardedTransport{t, s}
}

type guardedTransport struct {
	host transport.Transport
	site *hostcall.Site
}

func (t *guardedTransport) Start(id transport.Identity, h transport.Handler) error {
	return t.site.Do(func() error { return t.host.Start(id, h) })
}

func (t *guardedTransport) SetIdentity(id transport.Identity) {
	t.site.Run(func() { t.host.SetIdentity(id) })
}

func (t *guardedTransport) Addr() (addr string) {
	t.site.Run(func() { addr = t.host.Addr() })
	return addr
}

func (t *guardedTransport) Send(to string, class transport.Class, frame []byte) {
	t.site.Run(func() { t.host.Send(to, class, frame) })
}

func (t *guardedTransport) Call(ctx context.Context, to, method string, req []byte) (resp []byte, err error) {
	err = t.site.DoContext(ctx, func() error { resp, err = t.host.Call(ctx, to, method, req); return err })
	return resp, err
}

func (t *guardedTransport) OpenStream(ctx context.Context, to, method string) (s transport.Stream, err error) {
	err = t.site.DoContext(ctx, func() error { s, err = t.host.OpenStream(ctx, to, method); return err })
	if err != nil {
		return nil, err
	}

	open, cancel := context.WithCancel(ctx)
	return &stream{s, t.site, open, cancel}, nil
}

// stream guards a stream that the node opened. One that it serves blocks the transport's Close.
type stream struct {
	host   transport.Stream
	site   *hostcall.Site
	open   context.Context // ends with the stream's context or Close
	cancel context.CancelFunc
}

func (s *stream) Read(p []byte) (n int, err error) {
	err = s.site.DoContext(s.open, func() error { n, err = s.host.Read(p); return err })
	return n, err
}

func (s *stream) Write(p []byte) (n int, err error) {
	err = s.site.DoContext(s.open, func() error { n, err = s.host.Write(p); return err })
	return n, err
}

func (s *stream) CloseWrite() error { return s.site.DoContext(s.open, s.host.CloseWrite) }

func (s *stream) Close() error {
	s.cancel()
	return s.site.Do(s.host.Close)
}

func (t *guardedTransport) Stats() (stats transport.Stats) {
	t.site.Run(func() { stats = t.host.Stats() })
	return stats
}

func (t *guardedTransport) Close() error { return t.site.Do(t.host.Close) }

// Registerer guards r.
func Registerer(s *hostcall.Site, r prometheus.Registerer) prometheus.Registerer {
	if r == nil {
		return nil
	}
	return guardedRegisterer{r, s}
}

type guardedRegisterer struct {
	prometheus.Registerer
	site *hostcall.Site
}

func (r guardedRegisterer) Register(c prometheus.Collector) error {
	return r.site.Do(func() error { return r.Registerer.Register(c) })
}

func (r guardedRegisterer) Unregister(c prometheus.Collector) (ok bool) {
	r.site.Run(func() { ok = r.Registerer.Unregister(c) })
	return ok
}
