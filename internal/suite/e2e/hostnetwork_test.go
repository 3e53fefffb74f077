//go:build integration

package e2e

import (
	"context"
	"net"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/transport"
)

// hookedConn calls hook before each method.
type hookedConn struct {
	net.Conn
	hook func(method string)
}

func (c hookedConn) Read(p []byte) (int, error)  { c.hook("Read"); return c.Conn.Read(p) }
func (c hookedConn) Write(p []byte) (int, error) { c.hook("Write"); return c.Conn.Write(p) }
func (c hookedConn) RemoteAddr() net.Addr        { c.hook("RemoteAddr"); return c.Conn.RemoteAddr() }
func (c hookedConn) SetDeadline(time.Time) error { c.hook("SetDeadline"); return nil }

func (c hookedConn) Close() error {
	defer c.Conn.Close() // also after a panic
	c.hook("Close")
	return nil
}

// hookedConns is a listener of hookedConn.
type hookedConns struct {
	net.Listener
	hook func(method string)
}

func (l hookedConns) Close() error { l.hook("Listener.Close"); return l.Listener.Close() }

func (l hookedConns) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	l.hook("Accept")
	return hookedConn{conn, l.hook}, err
}

// onHostNetwork starts two nodes whose addresses are their names. The network of the first calls hook.
func onHostNetwork(t *testing.T, hook func(method string), test func(c *testcluster.Cluster)) {
	var network pipenet.Network
	config := func(cfg *stele.Config) {
		cfg.Transport = nil
		cfg.Listener = network.Listen(cfg.Name)
		cfg.Dialer = network.Dial
		if cfg.Name != "node-1" {
			return
		}

		cfg.Listener = hookedConns{cfg.Listener, hook}
		cfg.Dialer = func(ctx context.Context, kind, addr string) (net.Conn, error) {
			hook("Dial")
			conn, err := network.Dial(ctx, kind, addr)
			return hookedConn{conn, hook}, err
		}
	}

	testcluster.Run(t, testcluster.Options{Nodes: 2, Config: config}, func(c *testcluster.Cluster) {
		c.MoveTo(0, "node-1")
		c.MoveTo(1, "node-2")
		c.StartAll()
		test(c)

		// The cleanup kills the nodes, but cannot cut this network. A busy one would send acknowledgements that are not recorded.
		synctest.Wait()
	})
}

func TestHostNetworkCannotDelayClose(t *testing.T) {
	for blocked, named := range map[string]string{
		"Close":                        "",
		"Read":                         "",
		"Write":                        "",
		"RemoteAddr":                   "",
		"Read Write Close SetDeadline": "",
		"Dial":                         "Dialer",
		"Accept":                       "Listener",
		"Listener.Close":               "Listener",
	} {
		t.Run(blocked, func(t *testing.T) {
			var armed atomic.Bool
			var release chan struct{}
			hook := func(method string) {
				if armed.Load() && slices.Contains(strings.Fields(blocked), method) {
					<-release
				}
			}

			onHostNetwork(t, hook, func(c *testcluster.Cluster) {
				release = make(chan struct{})
				unblock := time.AfterFunc(time.Minute, func() { close(release) })
				defer func() {
					if unblock.Stop() {
						close(release)
					}
				}()
				armed.Store(true)

				// Kill cannot cut this network, so a busy node could still acknowledge entries after its crash.
				synctest.Wait()
				c.Kill(1) // so that there are new connections too
				c.Start(1)
				c.Sleep(2 * time.Second)

				ctx, cancel := context.WithTimeout(c.T.Context(), 2*time.Second)
				defer cancel()
				begun := time.Now()
				err := c.Node(0).Close(ctx)
				require.LessOrEqual(c.T, time.Since(begun), 2250*time.Millisecond)
				if named != "" {
					require.ErrorContains(c.T, err, "a call to "+named+" has not returned")
					return
				}

				require.NoError(c.T, err)
				armed.Store(false)
				c.Start(0) // the directory is not locked
				c.WaitReady()
			})
		})
	}
}

func TestHostNetworkReplacesBrokenConnections(t *testing.T) {
	for name, fault := range map[string]func(ctx context.Context){
		"blocked":   func(ctx context.Context) { <-ctx.Done() },
		"panicking": func(context.Context) { panic("host bug") },
	} {
		t.Run(name, func(t *testing.T) {
			var armed atomic.Bool
			var ctx context.Context
			hook := func(method string) {
				if armed.Load() && slices.Contains([]string{"Read", "Write", "Close", "SetDeadline"}, method) {
					fault(ctx)
				}
			}

			onHostNetwork(t, hook, func(c *testcluster.Cluster) {
				var release context.CancelFunc
				ctx, release = context.WithCancel(c.T.Context())
				defer release()

				armed.Store(true)
				c.Sleep(10 * time.Second)
				armed.Store(false)
				c.Sleep(10 * time.Second)

				c.WaitReady()
				mustCreate(c, 0, "orders", 1)
			})
		})
	}
}

// slowStreams opens streams whose Read ignores its context and Close.
type slowStreams struct {
	transport.Transport
	reading *atomic.Bool
}

type slowStream struct {
	transport.Stream
	reading *atomic.Bool
}

func (t slowStreams) OpenStream(ctx context.Context, to, method string) (transport.Stream, error) {
	s, err := t.Transport.OpenStream(ctx, to, method)
	return slowStream{s, t.reading}, err
}

func (s slowStream) Read(p []byte) (int, error) {
	s.reading.Store(true)
	<-time.After(15 * time.Second)
	return s.Stream.Read(p)
}

func TestHostStreamCannotDelayClose(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
		c.StartAll()
		var reading atomic.Bool
		c.StartWith(c.Add(), func(cfg *stele.Config) { cfg.Transport = slowStreams{cfg.Transport, &reading} })
		c.Eventually(reading.Load, "the new node reads a snapshot")

		ctx, cancel := context.WithTimeout(c.T.Context(), time.Second)
		defer cancel()
		require.ErrorContains(c.T, c.Node(1).Close(ctx), "a call to Transport has not returned")
	})
}
