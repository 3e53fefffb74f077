//go:build integration

package e2e

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"log/slog"
	"net"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/transport"
)

// hostFunctions lists the host code that a running node calls. install makes it
// call hook; nil stands for the ProduceAsync callback.
var hostFunctions = []struct {
	name    string
	nodes   int
	install func(t *testing.T, cfg *stele.Config, hook func())
}{
	{"ProduceAsync", 1, nil},
	{"Events", 1, func(_ *testing.T, cfg *stele.Config, hook func()) {
		cfg.Events.TopicCreated = func(stele.Topic) { hook() }
	}},
	{"Trace begin", 1, func(_ *testing.T, cfg *stele.Config, hook func()) {
		cfg.Trace = func(ctx context.Context, op stele.Operation) (context.Context, func(error)) {
			if op.Name == "commit" {
				hook()
			}
			return ctx, nil
		}
	}},
	{"Trace end", 1, func(_ *testing.T, cfg *stele.Config, hook func()) {
		cfg.Trace = func(ctx context.Context, op stele.Operation) (context.Context, func(error)) {
			if op.Name != "commit" {
				return ctx, nil
			}
			return ctx, func(error) { hook() }
		}
	}},
	{"Logger", 1, func(_ *testing.T, cfg *stele.Config, hook func()) {
		core, _ := observer.New(zap.InfoLevel)
		cfg.Logger = zap.New(core, zap.Hooks(func(e zapcore.Entry) error {
			if e.Message == "leader elected" {
				hook()
			}
			return nil
		}))
	}},
	{"LogHandler", 1, func(_ *testing.T, cfg *stele.Config, hook func()) {
		cfg.LogHandler = hookedHandler(hook)
	}},
	{"Metrics", 1, func(_ *testing.T, cfg *stele.Config, hook func()) {
		cfg.Metrics = hookedRegisterer{prometheus.NewRegistry(), func() {}, hook}
	}},
	{"Transport.Send", 2, hookTransport("Send")},
	{"Transport.Call", 2, hookTransport("Call")},
	{"Transport.Close", 1, hookTransport("Close")},
}

type hookedHandler func()

func (h hookedHandler) Enabled(context.Context, slog.Level) bool { return true }
func (h hookedHandler) WithAttrs([]slog.Attr) slog.Handler       { return h }
func (h hookedHandler) WithGroup(string) slog.Handler            { return h }
func (h hookedHandler) Handle(_ context.Context, r slog.Record) error {
	if r.Message == "leader elected" {
		h()
	}
	return nil
}

type hookedRegisterer struct {
	prometheus.Registerer
	register, unregister func()
}

func (r hookedRegisterer) Register(prometheus.Collector) error  { r.register(); return nil }
func (r hookedRegisterer) Unregister(prometheus.Collector) bool { r.unregister(); return true }

type hookedTransport struct {
	transport.Transport
	hook func(method string)
}

func hookTransport(method string) func(*testing.T, *stele.Config, func()) {
	return func(_ *testing.T, cfg *stele.Config, hook func()) {
		cfg.Transport = hookedTransport{cfg.Transport, func(called string) {
			if called == method {
				hook()
			}
		}}
	}
}

func (h hookedTransport) Start(id transport.Identity, handler transport.Handler) error {
	h.hook("Start")
	return h.Transport.Start(id, handler)
}

func (h hookedTransport) Send(to string, class transport.Class, frame []byte) {
	h.hook("Send")
	h.Transport.Send(to, class, frame)
}

func (h hookedTransport) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	if method == "topic.produce" || method == "topic.forward" {
		h.hook("Call")
	}
	return h.Transport.Call(ctx, to, method, req)
}

func (h hookedTransport) Close() error {
	defer h.hook("Close")
	return h.Transport.Close()
}

// hookedListener never yields a connection.
type hookedListener func()

func (l hookedListener) Accept() (net.Conn, error) { l(); return nil, errors.New("no connection") }
func (l hookedListener) Close() error              { return nil }
func (l hookedListener) Addr() net.Addr            { return &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1), Port: 7942} }

// withMockTCP selects the TCP transport without opening a socket.
func withMockTCP(cfg *stele.Config, accept, dial func()) {
	cfg.Transport, cfg.Listener = nil, hookedListener(accept)
	cfg.Dialer = func(context.Context, string, string) (net.Conn, error) {
		dial()
		conn, remote := net.Pipe()
		return conn, remote.Close()
	}
}

// hostFault runs f once after it was armed.
type hostFault struct {
	armed atomic.Bool
	f     func()
}

func (h *hostFault) hook() {
	if h.armed.CompareAndSwap(true, false) {
		h.f()
	}
}

// forEachHostFunction starts a cluster for each of hostFunctions. trigger runs a
// workload during which, or during the following Close, the function calls f.
func forEachHostFunction(t *testing.T, test func(c *testcluster.Cluster, p *stele.Producer, trigger func(f func()))) {
	for _, tc := range hostFunctions {
		t.Run(tc.name, func(t *testing.T) {
			var fault hostFault
			config := func(cfg *stele.Config) {
				if tc.install != nil && cfg.Name == "node-1" {
					tc.install(t, cfg, fault.hook)
				}
			}
			testcluster.Run(t, testcluster.Options{Nodes: tc.nodes, Config: config}, func(c *testcluster.Cluster) {
				c.StartAll()
				n, last := c.Node(0), c.Node(tc.nodes-1)
				mustCreate(c, 0, "orders", 1)
				require.NoError(c.T, last.TransferLeadership(c.T.Context(), stele.TopicPartition{Topic: "orders"}, last.Name()))
				p, err := n.NewProducer(stele.ProducerConfig{})
				require.NoError(c.T, err)
				require.NoError(c.T, errorOf(p.Produce(c.T.Context(), "orders", stele.Record{})))
				c.Sleep(2 * time.Second)
				test(c, p, func(f func()) {
					fault.f = f
					fault.armed.Store(true)
					ctx, cancel := context.WithTimeout(c.T.Context(), 2*time.Second)
					defer cancel()
					_, _ = n.CreateTopic(ctx, "more", stele.TopicConfig{}) // fails if Send blocks
					c.Sleep(2 * time.Second)
					p.ProduceAsync(context.Background(), "orders", stele.Record{}, func(stele.Position, error) {
						if tc.install == nil {
							fault.hook()
						}
					})
					c.Sleep(time.Second)
				})
				require.False(c.T, fault.armed.Load(), "the function was not called")
			})
		})
	}
}

func TestHostCodePanics(t *testing.T) {
	forEachHostFunction(t, func(c *testcluster.Cluster, p *stele.Producer, trigger func(func())) {
		trigger(func() { panic("host bug") })
		require.True(c.T, c.Node(0).Readiness().Ready())
		at, err := p.Produce(c.T.Context(), "orders", stele.Record{})
		require.NoError(c.T, err)
		require.EqualValues(c.T, 2, at[0].Offset)
		if err := c.Node(0).Close(c.T.Context()); err != nil {
			require.ErrorContains(c.T, err, "Transport panicked")
		}
	})
}

func TestHostCodeBlocks(t *testing.T) {
	forEachHostFunction(t, func(c *testcluster.Cluster, _ *stele.Producer, trigger func(func())) {
		trigger(func() { c.Sleep(15 * time.Second) })
		requireCloseTimesOut(c)
	})
}

// requireCloseTimesOut checks that Close honors its context, and that a second
// Close completes the shutdown.
func requireCloseTimesOut(c *testcluster.Cluster) {
	ctx, cancel := context.WithTimeout(c.T.Context(), time.Second)
	defer cancel()
	begun := time.Now()
	err := c.Node(0).Close(ctx)
	require.Less(c.T, time.Since(begun), 1500*time.Millisecond)
	require.ErrorIs(c.T, err, context.DeadlineExceeded)

	want := stele.OutcomeRetry
	if strings.Contains(err.Error(), "may not have been delivered") { // the blocked code holds a record
		want = stele.OutcomeUnknown
	}
	require.Equal(c.T, want, stele.OutcomeOf(err))

	c.Close(0)
	c.Start(0)
}

func TestHostCodeWhileConnecting(t *testing.T) {
	for name, install := range map[string]func(*testing.T, *stele.Config, func()){
		"Dialer":   func(_ *testing.T, cfg *stele.Config, hook func()) { withMockTCP(cfg, func() {}, hook) },
		"Listener": func(_ *testing.T, cfg *stele.Config, hook func()) { withMockTCP(cfg, hook, func() {}) },
		"TLS.Load": func(t *testing.T, cfg *stele.Config, hook func()) {
			withMockTCP(cfg, func() {}, func() {})
			files := newAuthority(t).tls(t, cfg.Name)
			cfg.TLS = &stele.TLS{Load: func() (tls.Certificate, *x509.CertPool, error) {
				hook()
				cert, err := tls.LoadX509KeyPair(files.CertFile, files.KeyFile)
				return cert, x509.NewCertPool(), err
			}}
		},
	} {
		t.Run(name, func(t *testing.T) {
			testcluster.Run(t, testcluster.Options{Nodes: 2}, func(c *testcluster.Cluster) {
				var fault hostFault
				c.StartWith(0, func(cfg *stele.Config) { install(c.T, cfg, fault.hook) })
				var calls atomic.Int64
				fault.f = func() {
					if calls.Add(1) == 1 {
						fault.armed.Store(true)
						panic("host bug")
					}
					c.Sleep(15 * time.Second)
				}
				fault.armed.Store(true)
				c.Eventually(func() bool { return calls.Load() == 2 }, "it is called again after the panic")
				requireCloseTimesOut(c)
			})
		})
	}
}

// panickingCache is consulted at the start of every TLS handshake.
type panickingCache struct {
	tls.ClientSessionCache
	calls atomic.Int64
}

func (c *panickingCache) Get(string) (*tls.ClientSessionState, bool) {
	c.calls.Add(1)
	panic("host bug")
}

func TestHostCodePanicsInTLSHandshake(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 2}, func(c *testcluster.Cluster) {
		var cache panickingCache
		c.StartWith(0, func(cfg *stele.Config) {
			withMockTCP(cfg, func() {}, func() {})
			cfg.ServerTLS, cfg.ClientTLS = &tls.Config{}, &tls.Config{ClientSessionCache: &cache}
		})
		c.Eventually(func() bool { return cache.calls.Load() > 2 }, "further handshakes")
	})
}

func TestHostCodePanicsInOpen(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
		for _, install := range []func(*testing.T, *stele.Config, func()){
			hookTransport("Start"),
			func(_ *testing.T, cfg *stele.Config, hook func()) { cfg.Metrics = hookedRegisterer{register: hook} },
		} {
			cfg := c.Config(0)
			install(c.T, &cfg, func() { panic("host bug") })
			_, err := stele.Open(c.T.Context(), cfg)
			require.ErrorContains(c.T, err, "host bug")
		}
		c.StartAll() // the directory is not locked
	})
}

func TestHostCodeExitsEventGoroutine(t *testing.T) {
	var calls atomic.Int64
	config := func(cfg *stele.Config) {
		cfg.Events.TopicCreated = func(stele.Topic) { calls.Add(1); runtime.Goexit() }
	}
	testcluster.Run(t, testcluster.Options{Nodes: 1, Config: config}, func(c *testcluster.Cluster) {
		c.StartAll()
		mustCreate(c, 0, "a", 1)
		mustCreate(c, 0, "b", 1)
		c.Eventually(func() bool { return calls.Load() == 2 }, "both events")
	})
}

func TestHostCodeClosesNodeFromCallback(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
		c.StartAll()
		mustCreate(c, 0, "orders", 1)
		n := c.Node(0)
		p, err := n.NewProducer(stele.ProducerConfig{})
		require.NoError(c.T, err)
		closed := make(chan error)
		p.ProduceAsync(c.T.Context(), "orders", stele.Record{}, func(stele.Position, error) {
			closed <- n.Close(context.Background())
		})
		require.NoError(c.T, <-closed)
	})
}
