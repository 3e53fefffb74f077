package httptransport_test

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/transport"
	"github.com/stelelog/stele/transport/httptransport"
)

const patience = time.Minute

func patient(t *testing.T) context.Context {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return ctx
}

// A member is a host with its node.
type member struct {
	*host
	node *stele.Node
}

func (h *host) config(t *testing.T) stele.Config {
	return stele.Config{
		Dir:          t.TempDir(),
		Listener:     h.link,
		Dialer:       httptransport.Dialer(trusting()),
		Secret:       secret,
		JournalBytes: 1 << 20,
		DiskReserve:  -1,
	}
}

func (h *host) open(t *testing.T, cfg stele.Config) member {
	node, err := stele.Open(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(node.Abort)
	return member{h, node}
}

// cluster starts n members named a, b and so on, each on a site of its own.
func (s site) cluster(t *testing.T, n int, disposable bool) (members []member) {
	var hosts []*host
	var peers []stele.Peer
	for i := range n {
		hosts = append(hosts, s.start(t, "127.0.0.1:0"))
		peers = append(peers, stele.Peer{Name: string(rune('a' + i)), Addr: hosts[i].addr})
	}

	for i, h := range hosts {
		cfg := h.config(t)
		cfg.Name = peers[i].Name
		cfg.InitialMembers = peers
		cfg.Disposable = disposable
		members = append(members, h.open(t, cfg))
	}
	for _, m := range members {
		require.NoError(t, m.node.WaitReady(patient(t)))
	}
	return members
}

func connect(t *testing.T, addr string, secret []byte) (*stele.Node, error) {
	client, err := stele.Connect(patient(t), stele.ClientConfig{
		Addrs:  []string{addr},
		Dialer: httptransport.Dialer(trusting()),
		Secret: secret,
	})
	if err == nil {
		t.Cleanup(client.Abort)
	}
	return client, err
}

func readAll(t *testing.T, node *stele.Node) (values []string) {
	reader, err := node.NewTopicReader(patient(t), stele.TopicReaderConfig{Topics: []string{"events"}, StopAtEnd: true})
	require.NoError(t, err)
	defer reader.Close()

	for record, err := range reader.Records(patient(t)) {
		require.NoError(t, err)
		values = append(values, string(record.Value))
	}
	return values
}

// requireReplication writes a large record through a client, and reads it on every member.
func requireReplication(t *testing.T, members []member) {
	client, err := connect(t, members[0].addr, secret)
	require.NoError(t, err)
	_, err = client.CreateTopic(patient(t), "events", stele.TopicConfig{})
	require.NoError(t, err)

	producer, err := client.NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)
	value := fmt.Sprintf("%500000d", 1)
	_, err = producer.Produce(patient(t), "events", stele.Record{Value: []byte(value)})
	require.NoError(t, err)

	for _, m := range members {
		require.True(t, assert.ObjectsAreEqual([]string{value}, readAll(t, m.node)))
	}
}

func TestMembersAndAClient(t *testing.T) {
	longtest.SkipSlow(t)
	requireReplication(t, everything.cluster(t, 2, false))
}

func TestAClientLearnsWhyItCannotConnect(t *testing.T) {
	h := site{}.start(t, "127.0.0.1:0")
	h.open(t, h.config(t))
	_, err := connect(t, h.addr, []byte("not-the-members-secret"))
	require.ErrorIs(t, err, stele.ErrRefused)
	require.ErrorContains(t, err, "secret")

	h = site{middleware: opaque}.start(t, "127.0.0.1:0")
	h.echo(t)
	_, err = connect(t, h.addr, secret)
	require.ErrorIs(t, err, stele.ErrRefused)
	require.ErrorContains(t, err, "the server cannot upgrade the connection")
}

// addressless is a host's listener whose Addr panics.
type addressless struct{ net.Listener }

func (addressless) Addr() net.Addr { panic("no address") }

func TestOpenRefusesTheListenerWithoutACredential(t *testing.T) {
	loadSecrets := func() (stele.Secrets, error) { return stele.Secrets{Members: [][]byte{secret}}, nil }
	serverTLS := func(auth tls.ClientAuthType) func(*stele.Config) {
		return func(c *stele.Config) {
			c.ServerTLS = &tls.Config{ClientAuth: auth}
			c.ClientTLS = new(tls.Config)
		}
	}
	ownCheck := func(c *stele.Config) {
		serverTLS(tls.RequireAnyClientCert)(c)
		c.ServerTLS.VerifyConnection = func(tls.ConnectionState) error { return nil }
	}

	for name, c := range map[string]struct {
		change func(*stele.Config)
		field  string
	}{
		"nothing":          {func(*stele.Config) {}, "Secret"},
		"wrapped listener": {func(c *stele.Config) { c.Listener = struct{ net.Listener }{c.Listener} }, "Secret"},
		"only encryption":  {serverTLS(tls.NoClientCert), "Secret"},
		"unchecked cert":   {serverTLS(tls.RequestClientCert), "Secret"},
		"any cert":         {serverTLS(tls.RequireAnyClientCert), "Secret"},
		"optional cert":    {serverTLS(tls.VerifyClientCertIfGiven), "Secret"},
		"no dialer":        {func(c *stele.Config) { c.Secret, c.Dialer = secret, nil }, "Dialer"},

		// These pass, and fail the check that follows.
		"secret":           {func(c *stele.Config) { c.Secret = secret }, "Tick"},
		"LoadSecrets":      {func(c *stele.Config) { c.LoadSecrets = loadSecrets }, "Tick"},
		"TLS":              {func(c *stele.Config) { c.TLS = &stele.TLS{CertFile: "a", KeyFile: "b", CAFile: "c"} }, "Tick"},
		"mutual ServerTLS": {serverTLS(tls.RequireAndVerifyClientCert), "Tick"},
		"the host's check": {ownCheck, "Tick"},
		"ignored listener": {func(c *stele.Config) { c.Transport = transport.NewNetwork(0, nil).Transport("a") }, "Tick"},
		"another listener": {func(c *stele.Config) { c.Listener = addressless{} }, "Tick"},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := stele.Config{
				Dir:       t.TempDir(),
				Advertise: "127.0.0.1:1",
				Listener:  httptransport.Listen("127.0.0.1:1"),
				Dialer:    httptransport.Dialer(nil),
				Tick:      time.Hour,
			}
			c.change(&cfg)

			_, err := stele.Open(t.Context(), cfg)
			var invalid *stele.ConfigError
			require.ErrorAs(t, err, &invalid)
			require.Equal(t, c.field, invalid.Field)
		})
	}
}

// A load writes through some nodes, and fails the test if a write fails.
type load struct {
	count   atomic.Int64
	acked   sync.Map
	stopped atomic.Bool
	writers sync.WaitGroup
}

func startLoad(t *testing.T, members ...member) *load {
	l := new(load)
	t.Cleanup(l.stop)
	ctx := patient(t)

	for _, m := range members {
		producer, err := m.node.NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		l.writers.Go(func() {
			for i := 0; !l.stopped.Load(); i++ {
				value := fmt.Append(nil, m.node.Name(), "/", i)
				if _, err := producer.Produce(ctx, "events", stele.Record{Key: value, Value: value}); !assert.NoError(t, err) {
					return
				}
				l.acked.Store(string(value), nil)
				l.count.Add(1)
			}
		})
	}
	return l
}

func (l *load) awaitMore(t *testing.T) {
	target := l.count.Load() + 100
	require.Eventually(t, func() bool { return l.count.Load() >= target }, patience, 5*time.Millisecond)
}

// stop waits for the writes in progress.
func (l *load) stop() {
	l.stopped.Store(true)
	l.writers.Wait()
}

// requireAllOn stops the load, and checks that a node has each acknowledged record once.
func (l *load) requireAllOn(t *testing.T, node *stele.Node) {
	l.stop()
	var want []string
	for value := range l.acked.Range {
		want = append(want, value.(string))
	}
	require.Equal(t, slices.Sorted(slices.Values(want)), slices.Sorted(slices.Values(readAll(t, node))))
}

func TestAnyOrderOfStoppingLosesNothing(t *testing.T) {
	longtest.Skip(t)
	wait := func(ctx context.Context, m member) error { return m.node.WaitToStop(ctx) }
	server := func(ctx context.Context, m member) error { return m.server.Config.Shutdown(ctx) }
	node := func(ctx context.Context, m member) error { return m.node.Shutdown(ctx) }
	type steps = []func(context.Context, member) error

	for name, c := range map[string]struct {
		steps      steps
		disposable bool
		replicas   uint32
	}{
		"server first":             {steps{server, node}, false, 3},
		"node first":               {steps{node, server}, false, 3},
		"recommended":              {steps{wait, server, node}, false, 3},
		"disposable, server first": {steps{server, node}, true, 3},
		"only copy, node first":    {steps{node, server}, true, 1},
		"only copy, recommended":   {steps{wait, server, node}, true, 1},
	} {
		t.Run(name, func(t *testing.T) {
			size := 3
			if c.disposable {
				size = 4 // so that three stay
			}
			members := site{}.cluster(t, size, c.disposable)
			_, err := members[1].node.CreateTopic(patient(t), "events", stele.TopicConfig{Partitions: 4, Replicas: c.replicas})
			require.NoError(t, err)
			writes := startLoad(t, members[1], members[2])
			writes.awaitMore(t)

			for _, step := range c.steps {
				require.NoError(t, step(patient(t), members[0]))
				writes.awaitMore(t)
			}
			writes.requireAllOn(t, members[2].node)
		})
	}
}

// The hand-over can finish only if the peers already have the connections that they need.
func TestTheOnlyCopyBehindAStoppedServerIsHandedOverOrReported(t *testing.T) {
	longtest.Skip(t)
	members := site{}.cluster(t, 4, true)
	_, err := members[1].node.CreateTopic(patient(t), "events", stele.TopicConfig{Partitions: 4, Replicas: 1})
	require.NoError(t, err)
	writes := startLoad(t, members[1], members[2])
	writes.awaitMore(t)

	require.NoError(t, members[0].server.Config.Shutdown(patient(t)))
	brief, cancel := context.WithTimeout(t.Context(), 15*time.Second)
	defer cancel()
	if err := members[0].node.WaitToStop(brief); err == nil {
		members[0].node.Abort() // nothing may depend on it now
	} else {
		require.ErrorIs(t, err, stele.ErrOutcomeUnknown)
		require.ErrorContains(t, err, "the hand-over of a has not finished")
	}

	writes.awaitMore(t)
	writes.requireAllOn(t, members[2].node)
}

// The manual says that WaitReady gives the reason.
func TestAJoiningNodeLearnsWhyItCannotConnect(t *testing.T) {
	longtest.Skip(t)
	hidden := site{middleware: opaque}.start(t, "127.0.0.1:0")
	hidden.echo(t)

	h := site{}.start(t, "127.0.0.1:0")
	cfg := h.config(t)
	cfg.Name = "joiner"
	cfg.Join = []string{hidden.addr}
	node := h.open(t, cfg).node

	require.EventuallyWithT(t, func(c *assert.CollectT) {
		brief, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		defer cancel()
		assert.ErrorContains(c, node.WaitReady(brief), "the server cannot upgrade the connection")
	}, patience, time.Millisecond)
}
