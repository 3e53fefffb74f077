package auth_test

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/testmain"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic/auth"
)

func TestMain(m *testing.M) { testmain.Virtual(m) }

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

var errOf = feature.ErrOf

var record = stele.Record{Key: []byte("k"), Value: []byte("v")}

// An authority signs certificates.
type authority struct {
	cert *x509.Certificate
	key  ed25519.PrivateKey
}

func newAuthority() *authority {
	return (*authority)(nil).sign(&x509.Certificate{IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign})
}

// sign returns a new key with its certificate, which is self-signed if a is nil.
func (a *authority) sign(template *x509.Certificate) *authority {
	public, key, _ := ed25519.GenerateKey(nil) // crypto/rand does not fail
	template.SerialNumber, template.NotAfter = big.NewInt(1), time.Date(2099, 1, 1, 0, 0, 0, 0, time.UTC)
	a = cmp.Or(a, &authority{template, key})
	return &authority{must(x509.ParseCertificate(must(x509.CreateCertificate(nil, template, a.cert, public, a.key)))), key}
}

func (a *authority) issue(name string) tls.Certificate {
	leaf := a.sign(&x509.Certificate{DNSNames: []string{name}})
	return tls.Certificate{Certificate: [][]byte{leaf.cert.Raw}, PrivateKey: leaf.key}
}

func poolOf(all ...*authority) *x509.CertPool {
	pool := x509.NewCertPool()
	for _, a := range all {
		pool.AddCert(a.cert)
	}
	return pool
}

func (a *authority) tls(name string, trusted ...*authority) *stele.TLS {
	cert, pool := a.issue(name), poolOf(trusted...)
	return &stele.TLS{Load: func() (tls.Certificate, *x509.CertPool, error) { return cert, pool, nil }}
}

func (a *authority) file(t testing.TB) string {
	path := filepath.Join(t.TempDir(), "ca.pem")
	require.NoError(t, os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: a.cert.Raw}), 0o600))
	return path
}

func secretOf(user string) []byte { return fmt.Appendf(nil, "the secret of %-16s", user) }

// A setup says how clients authenticate, and how they reach the members.
type setup struct{ tls, relayed bool }

// eachSetup runs test with each setup, in virtual time. Those after the first few are long tests.
func eachSetup(t *testing.T, few int, test func(*cluster)) {
	for i, s := range []setup{{false, false}, {true, true}, {true, false}, {false, true}} {
		t.Run(fmt.Sprintf("tls=%v,relayed=%v", s.tls, s.relayed), func(t *testing.T) {
			if i >= few {
				longtest.Skip(t)
			}
			virtual.Test(t, func(t *testing.T) { test(start(t, s, 3)) })
		})
	}
}

// A cluster has members that use the TCP transport over pipes.
type cluster struct {
	*feature.Fixture // on the first member
	setup
	net              pipenet.Network
	members, clients *authority
	configs          []stele.Config
	nodes            []*stele.Node
	metrics          *prometheus.Registry
	hook             atomic.Pointer[func(context.Context, auth.Access) bool]
}

// start opens members that know the users "worker" and "other", and allow everything.
func start(t testing.TB, s setup, size int, configure ...func(*stele.Config)) *cluster {
	c := &cluster{Fixture: feature.On(t, nil), setup: s, members: newAuthority(), clients: newAuthority(), metrics: prometheus.NewRegistry()}
	c.Allow(30 * time.Minute)
	c.authorize(func(context.Context, auth.Access) bool { return true })
	var peers []stele.Peer
	for i := range size {
		peers = append(peers, stele.Peer{Name: fmt.Sprint("node-", i), Addr: fmt.Sprintf("node-%d:1", i)})
	}
	for i, p := range peers {
		cfg := stele.Config{
			Name: p.Name, InitialMembers: peers, Dialer: c.net.Dial, Dir: "data", FS: simfs.New(uint64(i)), Metrics: c.metrics,
			JournalBytes: 1 << 20, SegmentBytes: 1 << 20, DiskReserve: -1, Tick: 200 * time.Millisecond,
			Authorize: func(ctx context.Context, a auth.Access) bool { return (*c.hook.Load())(ctx, a) },
		}
		if s.tls {
			cfg.TLS = c.members.tls(p.Name, c.members)
			cfg.TLS.ClientCAFile = c.clients.file(t)
		} else {
			cfg.LoadSecrets = func() (stele.Secrets, error) {
				clients := map[string][][]byte{"worker": {secretOf("worker")}, "other": {secretOf("other")}}
				return stele.Secrets{Members: [][]byte{secretOf("")}, Clients: clients}, nil
			}
		}
		for _, f := range configure {
			f(&cfg)
		}
		c.configs, c.nodes = append(c.configs, cfg), append(c.nodes, nil)
		c.open(i)
	}
	c.Until("the cluster has its version", func() bool {
		for i, n := range c.nodes {
			if meta := n.Internals().Meta; meta == nil || meta.ClusterVersion() < cmp.Or(c.configs[i].MaxVersion, metastore.NewestVersion) {
				return false
			}
		}
		return true
	})
	return c
}

func (c *cluster) open(i int) {
	cfg := c.configs[i]
	cfg.Listener = c.net.Listen(cfg.InitialMembers[i].Addr)
	c.nodes[i] = must(stele.Open(c.Ctx, cfg))
	c.Cleanup(c.nodes[i].Abort)
	c.Use(c.nodes[0])
}

func (c *cluster) authorize(hook func(context.Context, auth.Access) bool) { c.hook.Store(&hook) }

// rules replaces what is allowed, and waits until the members have forgotten what was.
func (c *cluster) rules(text string) {
	c.authorize(must(auth.ParseRules(text)).Authorize)
	time.Sleep(time.Second)
}

// config returns the configuration of a user's client. The empty user has a member's credential.
func (c *cluster) config(user string) stele.ClientConfig {
	cfg := stele.ClientConfig{Addrs: []string{"node-0:1"}, Name: cmp.Or(user, "legacy"), Dialer: c.net.Dial}
	switch {
	case !c.tls:
		cfg.Secret = secretOf(user)
	case user == "":
		cfg.TLS = c.members.tls(cfg.Name, c.members)
	default:
		cfg.TLS = c.clients.tls(user, c.members)
	}
	if c.relayed { // the first member relays, as behind a forwarded port
		cfg.Addrs = []string{"door:1"}
		cfg.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			return c.net.Dial(ctx, network, map[string]string{"door:1": "node-0:1"}[addr])
		}
	}
	return cfg
}

func (c *cluster) connect(cfg stele.ClientConfig) *stele.Node {
	n := must(stele.Connect(c.Ctx, cfg))
	c.Cleanup(n.Abort)
	return n
}

// metric returns the sum of a metric over all members.
func (c *cluster) metric(name string) (sum float64) {
	for _, family := range must(c.metrics.Gather()) {
		for _, m := range family.Metric {
			if family.GetName() == name {
				sum += m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
		}
	}
	return sum
}

// describe returns an access in the form "read queue:in/q".
func describe(a auth.Access) string {
	on := "cluster"
	for kind, name := range map[string]string{"topic": a.Topic, "group": a.Group, a.StoreKind: a.Store, "producer": a.Producer} {
		if name != "" {
			on = kind + ":" + name
		}
	}
	if a.Queue != "" {
		on = "queue:" + a.Topic + "/" + a.Queue
	}
	if a.ViewOnly {
		return "view " + on
	}
	return string(a.Operation) + " " + on
}

// checkDenied checks that a call is refused at once, for want of an access.
func (c *cluster) checkDenied(access string, call func() error, about ...any) {
	c.Helper()
	began := time.Now()
	err := call()
	var denied *stele.DeniedError
	if assert.ErrorAs(c, err, &denied, about...) {
		assert.Equal(c, stele.OutcomeRefused, stele.OutcomeOf(err), "%v: %v", about, err)
		assert.Equal(c, access, describe(denied.Access), about...)
	}
	require.Less(c, time.Since(began), 500*time.Millisecond, about...)
}

// background runs f until the returned function is called.
func (c *cluster) background(f func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(c.Ctx)
	var wg sync.WaitGroup
	wg.Go(func() { f(ctx) })
	stop = func() { cancel(); wg.Wait() }
	c.Cleanup(stop)
	return stop
}
