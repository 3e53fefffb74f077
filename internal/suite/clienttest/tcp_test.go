//go:build integration

package clienttest

import (
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"math/big"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/simfs"
)

// newAuthority returns a function that issues certificates of a new CA.
func newAuthority() func(name string) *stele.TLS {
	sign := func(template, parent *x509.Certificate, by ed25519.PrivateKey) (*x509.Certificate, ed25519.PrivateKey) {
		public, key, _ := ed25519.GenerateKey(nil) // crypto/rand does not fail
		template.SerialNumber, template.NotAfter = big.NewInt(1), time.Date(2099, 1, 1, 0, 0, 0, 0, time.UTC)
		if by == nil {
			parent, by = template, key
		}
		return must(x509.ParseCertificate(must(x509.CreateCertificate(nil, template, parent, public, by)))), key
	}
	ca, caKey := sign(&x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign}, nil, nil)
	roots := x509.NewCertPool()
	roots.AddCert(ca)
	return func(name string) *stele.TLS {
		cert, key := sign(&x509.Certificate{DNSNames: []string{name}}, ca, caKey)
		return &stele.TLS{Load: func() (tls.Certificate, *x509.CertPool, error) {
			return tls.Certificate{Certificate: [][]byte{cert.Raw}, PrivateKey: key}, roots, nil
		}}
	}
}

// A deafConn stops reading once deaf is set, until it is closed.
type deafConn struct {
	net.Conn
	deaf   *atomic.Bool
	closed context.Context
	close  context.CancelFunc
}

func (c deafConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if c.deaf.Load() {
		<-c.closed.Done()
		return 0, net.ErrClosed
	}
	return n, err
}

func (c deafConn) Close() error { c.close(); return c.Conn.Close() }

func TestClientsOverTLS(t *testing.T) {
	longtest.SkipSlow(t)
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	issue, secret := newAuthority(), []byte("a secret for this test")
	var listeners []net.Listener
	var peers []stele.Peer
	for i := range 3 {
		listeners = append(listeners, must(new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")))
		peers = append(peers, stele.Peer{Name: fmt.Sprint("node-", i), Addr: listeners[i].Addr().String()})
	}
	var members []*stele.Node
	for i, p := range peers {
		n := must(stele.Open(ctx, stele.Config{
			Name: p.Name, InitialMembers: peers, Listener: listeners[i], TLS: issue(p.Name), Secret: secret,
			Dir: "data", FS: simfs.New(uint64(i)), JournalBytes: 1 << 20, DiskReserve: -1,
		}))
		t.Cleanup(n.Abort)
		members = append(members, n)
	}
	cfg := stele.ClientConfig{Addrs: []string{peers[0].Addr}, Name: "worker", TLS: issue("worker"), Secret: secret}
	n := must(stele.Connect(ctx, cfg))
	defer n.Abort()
	require.Empty(t, n.Addr())

	for what, change := range map[string]func(*stele.ClientConfig){
		"another secret":     func(c *stele.ClientConfig) { c.Secret = []byte("not the secret of this test") },
		"no secret":          func(c *stele.ClientConfig) { c.Secret = nil },
		"another CA":         func(c *stele.ClientConfig) { c.TLS = newAuthority()("worker") },
		"another's identity": func(c *stele.ClientConfig) { c.Name = "node-1" },
	} {
		wrong := cfg
		change(&wrong)
		require.ErrorIs(t, errOf(stele.Connect(ctx, wrong)), stele.ErrRefused, what)
	}

	// A second client of the same name asks for records, and does not read the responses.
	var deaf atomic.Bool
	cfg.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
		c, err := new(net.Dialer).DialContext(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		closed, cancel := context.WithCancel(context.Background())
		return deafConn{c, &deaf, closed, cancel}, nil
	}
	stuck := must(stele.Connect(ctx, cfg))
	var reading sync.WaitGroup
	defer reading.Wait()
	defer stuck.Abort()
	eventually(ctx, t, "create the topics", func() bool { // a starved member may count as unreachable
		for _, name := range []string{"large", "orders"} {
			_, _ = n.CreateTopic(ctx, name, stele.TopicConfig{Replicas: 3})
		}
		return len(n.Topics()) == 2
	})
	must(must(n.NewProducer(stele.ProducerConfig{})).Produce(ctx, "large", stele.Record{Value: make([]byte, 512<<10)}))
	var readers []*stele.Reader
	for range 40 { // more than the sockets buffer
		readers = append(readers, must(stuck.NewReader(ctx, stele.TopicPartition{Topic: "large"}, stele.FromStart())))
	}
	deaf.Store(true)
	for _, r := range readers {
		reading.Go(func() { _, _ = r.Fetch(ctx, 1<<20) })
	}
	want := produce(ctx, t, n, "orders", 0, 10)
	require.Len(t, readAll(ctx, t, n, "large"), 1)

	members[0].Abort()
	want = append(want, produce(ctx, t, n, "orders", 10, 20)...)
	require.Equal(t, want, readAll(ctx, t, n, "orders"))
	require.NoError(t, n.Close(ctx))
}
