package transport_test

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/transport"
)

// scattered is a listener whose connections each come from another host.
type scattered struct {
	net.Listener
	hosts int
}

func (l *scattered) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	l.hosts++
	return &pipeConn{Conn: c, remote: pipeAddr(fmt.Sprintf("host-%d:1", l.hosts)), closed: make(chan struct{})}, err
}

func TestACrowdConnects(t *testing.T) {
	for _, c := range []struct {
		clients, places int // 0 places is the default
		oneAddress      bool
	}{{60, 4, true}, {60, 4, false}, {2000, 0, true}, {2000, 0, false}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			if c.places == 0 {
				longtest.Skip(t)
			}
			onLine(t, func(t *testing.T, l *line) {
				l.SetLink("client", pipenet.Link{Delay: 150 * time.Millisecond})
				l.SetLink("peer", pipenet.Link{Delay: time.Millisecond})
				l.client("b", func(cfg *transport.TCPConfig) {
					cfg.MaxHandshakes = c.places
					cfg.Listener = l.Listen("b")
					if !c.oneAddress {
						cfg.Listener = &scattered{Listener: cfg.Listener}
					}
				})

				took := make([]time.Duration, c.clients)
				var crowd sync.WaitGroup
				for i := range took {
					client := l.client("client", opaque(300*time.Millisecond))
					crowd.Go(func() {
						defer client.Close()
						took[i] = reach(t.Context(), client, "b")
					})
				}

				virtual.Sleep(2 * time.Second)
				member := reach(t.Context(), l.member("peer"), "b")
				crowd.Wait()
				t.Logf("the member took %v, the last client %v", member, slices.Max(took))
				require.Less(t, member, time.Second)
				require.Less(t, slices.Max(took), time.Minute)
			})
		})
	}
}

// stallsAfterHello is a connection that never reads the peer's response.
type stallsAfterHello struct {
	net.Conn
	until context.Context
}

func (c stallsAfterHello) Read([]byte) (int, error) {
	<-c.until.Done()
	return 0, net.ErrClosed
}

func TestStalledHandshakesDoNotKeepAMemberOut(t *testing.T) {
	onLine(t, func(t *testing.T, l *line) {
		l.member("b", func(c *transport.TCPConfig) { c.MaxHandshakes = 16 })
		l.SetLink("a", pipenet.Link{Delay: 20 * time.Millisecond})

		// The strangers have the member's address, and go far enough to be waited for.
		var strangers sync.WaitGroup
		defer strangers.Wait()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		strangers.Go(func() {
			for ; ctx.Err() == nil; time.Sleep(50 * time.Millisecond) {
				c, _ := l.Dial(t.Context(), "tcp", "b")
				config := &tls.Config{InsecureSkipVerify: true, NextProtos: []string{"stele/1"}}
				strangers.Go(func() { _ = tls.Client(stallsAfterHello{c, ctx}, config).Handshake() })
			}
		})

		virtual.Sleep(2 * time.Second)
		require.Less(t, reach(t.Context(), l.member("a"), "b"), 250*time.Millisecond)
	})
}

// resets is a connection that its peer has reset.
type resets struct{ net.Conn }

func (resets) Read([]byte) (int, error) { return 0, &net.OpError{Op: "read", Err: syscall.ECONNRESET} }

// Connect fails at once if all addresses refuse.
func TestAResetDuringTheTLSHandshakeIsNoRefusal(t *testing.T) {
	onLine(t, func(t *testing.T, l *line) {
		a := l.client("a", func(c *transport.TCPConfig) {
			c.Dialer = func(context.Context, string, string) (net.Conn, error) {
				c, _ := pipenet.Pipe()
				return resets{c}, nil
			}
		})

		_, err := a.Call(t.Context(), "b", "m", nil)
		require.ErrorIs(t, err, transport.ErrUnreachable)
		require.NotErrorAs(t, err, new(*transport.HandshakeError))
	})
}

func TestAClientWithAnExpiredCertificateBacksOff(t *testing.T) {
	for name, c := range map[string]struct {
		lowLevel bool // the transport cannot see that the certificate has changed
		notices  time.Duration
	}{
		"TLS":       {false, 3 * time.Second},
		"ClientTLS": {true, 35 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			onLine(t, func(t *testing.T, l *line) {
				var cert atomic.Pointer[tls.Certificate]
				cert.Store(new(l.ca.issue(t, "a", func(c *x509.Certificate) { c.NotAfter = time.Now().Add(time.Second) })))
				l.SetLink("a", pipenet.Link{Delay: time.Millisecond})
				l.member("b")
				a := l.client("a", func(cfg *transport.TCPConfig) {
					cfg.TLS.Load = func() (tls.Certificate, *x509.CertPool, error) { return *cert.Load(), l.ca.pool, nil }
					if c.lowLevel {
						cfg.TLS = nil
						cfg.ClientTLS = &tls.Config{
							InsecureSkipVerify:   true,
							NextProtos:           []string{"stele/1"},
							GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return cert.Load(), nil },
						}
					}
				})
				virtual.Sleep(2 * time.Second)

				for began := time.Now(); time.Since(began) < 10*time.Minute; {
					_, err := a.Call(t.Context(), "b", "m", nil)
					require.ErrorAs(t, err, new(*transport.HandshakeError), "each call learns the reason")
				}
				require.Less(t, a.Stats().Dials, uint64(60))

				cert.Store(new(l.ca.issue(t, "a")))
				require.Less(t, reach(t.Context(), a, "b"), c.notices)
			})
		})
	}
}

func TestAClientReturnsPromptlyAfterARestart(t *testing.T) {
	onLine(t, func(t *testing.T, l *line) {
		// While the member is down, a proxy accepts its connections and hangs up.
		proxy := l.Listen("b")
		go func() {
			for c, err := proxy.Accept(); err == nil; c, err = proxy.Accept() {
				_ = c.Close()
			}
		}()
		a := l.client("a")
		require.GreaterOrEqual(t, reach(t.Context(), a, "b"), 2*time.Minute)

		require.NoError(t, proxy.Close())
		l.member("b")
		require.LessOrEqual(t, reach(t.Context(), a, "b"), time.Second)
	})
}
