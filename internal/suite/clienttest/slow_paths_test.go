//go:build integration

package clienttest

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/zap"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/clock"
	"github.com/stelelog/stele/internal/testkit/fakedns"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/internal/testkit/virtual"
)

// A path is how one machine reaches the others.
type path struct {
	link   pipenet.Link
	lookup time.Duration
	tick   time.Duration // that a cluster needs with a member there, if not the default
}

// A wan is three members with TLS, a secret and default timeouts, on a simulated network.
type wan struct {
	t       *testing.T
	net     pipenet.Network
	issue   func(name string) *stele.TLS
	disks   map[string]*simfs.FS
	tick    time.Duration
	version uint64 // the members' MaxVersion
	joins   bool   // the first members have Join instead of InitialMembers
	members [3]*stele.Node
}

var (
	wanSecret = []byte("a secret for this test")
	wanPeers  = []stele.Peer{{Name: "a", Addr: "a:1"}, {Name: "b", Addr: "b:1"}, {Name: "c", Addr: "c:1"}}
	wanAddrs  = []string{"a:1", "b:1", "c:1"}
)

func onWAN(t *testing.T, f func(t *testing.T, w *wan)) {
	// The resolver keeps channels for the whole process, which must be made outside virtual time.
	must(fakedns.Resolver(func() time.Duration { return 0 }).LookupNetIP(t.Context(), "ip4", "node.test."))

	virtual.Test(t, func(t *testing.T) {
		t.Cleanup(func() { virtual.Sleep(time.Minute) }) // for lookups and writes to end
		f(t, &wan{t: t, issue: newAuthority(), disks: map[string]*simfs.FS{}})
	})
}

// dialer connects a machine. Opening a socket takes a round trip, as with TCP.
func (w *wan) dialer(name string, p path) fakedns.Dial {
	w.net.SetLink(name+":1", p.link)
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		if err := clock.Sleep(ctx, 2*p.link.Delay, nil); err != nil {
			return nil, err
		}
		return w.net.DialFrom(name+":1")(ctx, network, addr)
	}
	if p.lookup == 0 {
		return dial
	}
	return fakedns.Before(dial, func() time.Duration { return p.lookup })
}

// open starts an initial member, or under another name a node that joins.
func (w *wan) open(name string, p path) *stele.Node {
	if w.disks[name] == nil {
		w.disks[name] = simfs.New(uint64(len(w.disks)))
	}
	cfg := stele.Config{
		Name:           name,
		InitialMembers: wanPeers,
		Listener:       w.net.Listen(name + ":1"),
		Dialer:         w.dialer(name, p),
		TLS:            w.issue(name),
		Secret:         wanSecret,
		Tick:           w.tick,
		MaxVersion:     w.version,
		Dir:            "data",
		FS:             w.disks[name],
		JournalBytes:   1 << 20,
		DiskReserve:    -1,
		Logger:         zap.NewNop(),
	}
	if w.joins || name == "joiner" {
		cfg.InitialMembers = nil
		cfg.Join = wanAddrs
	}

	n := must(stele.Open(w.t.Context(), cfg))
	w.t.Cleanup(n.Abort)
	return n
}

func (w *wan) start(paths [3]path) {
	for i, p := range wanPeers {
		w.members[i] = w.open(p.Name, paths[i])
	}
}

func (w *wan) abort() {
	for _, n := range w.members {
		n.Abort()
	}
}

func (w *wan) awaitInSync(what string, limit time.Duration, nodes ...*stele.Node) {
	w.t.Helper()
	began := time.Now()
	ctx, cancel := context.WithTimeout(w.t.Context(), limit)
	defer cancel()

	for _, n := range nodes {
		require.NoError(w.t, n.WaitInSync(ctx), "%s: %s", what, n.Name())
	}
	w.t.Logf("%s: %v", what, time.Since(began))
}

func (w *wan) connect(name string, p path, credential *stele.TLS) (*stele.Node, error) {
	return stele.Connect(w.t.Context(), stele.ClientConfig{
		Name:   "client",
		Addrs:  wanAddrs,
		Dialer: w.dialer(name, p),
		TLS:    credential,
		Secret: wanSecret,
		Logger: zap.NewNop(),
	})
}

var slowPaths = map[string]path{
	"lookup of 5 s":       {lookup: 5 * time.Second},
	"lookup of 15 s":      {lookup: 15 * time.Second},
	"satellite":           {link: pipenet.Link{Delay: 325 * time.Millisecond}},
	"round trip of 2 s":   {link: pipenet.Link{Delay: 1001 * time.Millisecond}, tick: 100 * time.Millisecond},
	"round trip of 1.8 s": {link: pipenet.Link{Delay: 900 * time.Millisecond}},
	"32 kbit/s at 600 ms": {link: pipenet.Link{Delay: 300 * time.Millisecond, BitsPerSecond: 32e3, PacketBytes: 1400}},
	"16 kbit/s at 600 ms": {link: pipenet.Link{Delay: 300 * time.Millisecond, BitsPerSecond: 16e3, PacketBytes: 1400}, tick: 200 * time.Millisecond},
}

func onSlowPaths(t *testing.T, f func(t *testing.T, w *wan, p path)) {
	longtest.SkipSlow(t)
	for name, p := range slowPaths {
		t.Run(name, func(t *testing.T) {
			onWAN(t, func(t *testing.T, w *wan) { f(t, w, p) })
		})
	}
}

func TestAClientWorksOnASlowPath(t *testing.T) {
	onSlowPaths(t, func(t *testing.T, w *wan, p path) {
		w.start([3]path{})
		w.awaitInSync("start", time.Minute, w.members[:]...)
		must(w.members[0].CreateTopic(t.Context(), "orders", stele.TopicConfig{}))

		began := time.Now()
		client, err := w.connect("far", p, w.issue("client"))
		require.NoError(t, err)
		defer client.Abort()
		t.Logf("connected in %v", time.Since(began))

		producer := must(client.NewProducer(stele.ProducerConfig{}))
		require.NoError(t, errOf(producer.Produce(t.Context(), "orders", record(1))))
		require.NoError(t, errOf(client.CreateTopic(t.Context(), "invoices", stele.TopicConfig{})))
		t.Logf("wrote after %v", time.Since(began))

		virtual.Sleep(10 * time.Second)
		for range 60 {
			require.Equal(t, stele.Ready, client.Readiness().Code, client.Readiness().Reason)
			virtual.Sleep(500 * time.Millisecond)
		}
	})
}

func TestANodeJoinsOnASlowPath(t *testing.T) {
	longtest.Skip(t)
	onSlowPaths(t, func(t *testing.T, w *wan, p path) {
		w.tick = p.tick
		resolver := path{lookup: p.lookup} // all machines share it
		w.start([3]path{resolver, resolver, resolver})
		w.awaitInSync("start", 2*time.Minute, w.members[:]...)

		w.awaitInSync("join", 2*time.Minute, w.open("joiner", p))
	})
}

func TestAClusterFormsAndRestartsWithAMemberOnASlowPath(t *testing.T) {
	longtest.Skip(t)
	onSlowPaths(t, func(t *testing.T, w *wan, p path) {
		w.tick = p.tick
		resolver := path{lookup: p.lookup} // all machines share it
		w.start([3]path{resolver, resolver, p})
		w.awaitInSync("start", 2*time.Minute, w.members[:]...)

		w.abort()
		w.start([3]path{resolver, resolver, p})
		w.awaitInSync("restart", 70*time.Second, w.members[:]...)
	})
}

func TestBootstrapOutlastsSlowLookups(t *testing.T) {
	onWAN(t, func(t *testing.T, w *wan) {
		w.joins = true
		resolver := path{lookup: 15 * time.Second}
		w.start([3]path{resolver, resolver, resolver})

		require.True(t, must(w.members[0].Bootstrap(t.Context(), stele.BootstrapOptions{})))
		w.awaitInSync("start", 2*time.Minute, w.members[:]...)
	})
}
