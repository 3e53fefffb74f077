//go:build integration

package drills

import (
	"context"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

const mtu = 1400

var replicationDrills = []drill{{
	code:    "replication_stalled",
	subject: stele.ProblemSubject{Node: "node-0"},
	skip:    longtest.SkipSlow,
	cause: func(t *testing.T) (*stele.Node, func()) { // a transport loses large messages
		c, holes := startWithBlackHoles(t)
		survivesWrongMTU(c, func() { holes.Limit(c.Member(0).Addr, mtu) })
		return c.Node(1), holes.Heal
	},
}, {
	code:    "replication_stalled",
	subject: stele.ProblemSubject{Node: "node-0"},
	skip:    longtest.SkipSlow,
	cause: func(t *testing.T) (*stele.Node, func()) { // TCP connections stop at their first large packet
		c, broken := startWithTunnel(t)
		survivesWrongMTU(c, func() { broken.Store(true) })
		return c.Node(1), func() { broken.Store(false) }
	},
}, {
	code:    "replication_stalled",
	subject: topicT,
	detail:  "node-2 responds to heartbeats, but gets no entries of partition 0 of t",
	cause: func(t *testing.T) (*stele.Node, func()) { // an acknowledged record exceeds a new limit
		c, holes := startWithBlackHoles(t)
		c.MustCreate(0, "t", 1)
		c.Close(2)
		feature.On(t, c.Node(0)).Write("t", 0, feature.Padded("a", 200<<10))

		holes.Limit(c.Member(0).Addr, 100<<10)
		holes.Limit(c.Member(1).Addr, 100<<10)
		c.Start(2)
		return c.Node(0), holes.Heal
	},
}, {
	code:    "partitions_under_replicated",
	subject: topicT,
	detail:  "No response from the replicas on node-0.",
	skip:    longtest.Skip,
	cause: func(t *testing.T) (*stele.Node, func()) { // with many partitions, even a batch of heartbeats is too large
		const partitions = 450
		c, broken := startWithTunnel(t)
		c.MustCreate(1, "t", partitions)
		producer, err := c.Node(1).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)

		for _, lossy := range []bool{false, true} {
			c.Sleep(10 * time.Second) // the partitions sleep, and so all wake at once
			broken.Store(lossy)
			ctx := feature.On(t, c.Node(1)).Within(30 * time.Second)
			var writes sync.WaitGroup
			for partition := range uint32(partitions) {
				writes.Go(func() {
					_, err := producer.ProduceTo(ctx, "t", partition, feature.Padded("a", 2*mtu))
					assert.NoError(t, err)
				})
			}
			writes.Wait()
		}
		return c.Node(1), func() { broken.Store(false) }
	},
}}

// startWithTunnel starts three nodes on TCP transports. Node 0 is behind a tunnel.
func startWithTunnel(t *testing.T) (c *testcluster.Cluster, broken *atomic.Bool) {
	var pipes pipenet.Network
	broken = new(atomic.Bool)
	c = startSimulated(t, 3, func(cfg *stele.Config) {
		cfg.Listener = pipes.Listen(cfg.Transport.Addr())
		cfg.Dialer = pipes.Dial
		cfg.Transport = nil
		if cfg.Name == "node-0" {
			through := tunnel{cfg.Listener, &pipes, broken}
			cfg.Listener = through
			cfg.Dialer = through.dial
		}
	})
	return c, broken
}

func startWithBlackHoles(t *testing.T) (*testcluster.Cluster, *testcluster.BlackHoles) {
	holes := new(testcluster.BlackHoles)
	return startSimulated(t, 3, func(cfg *stele.Config) { cfg.Transport = holes.Wrap(cfg.Transport) }), holes
}

// survivesWrongMTU breaks the network of node 0 while it leads the metadata and is the preferred leader of
// a partition. Large writes to both must succeed within 30 s, and must not pause again.
func survivesWrongMTU(c *testcluster.Cluster, breakNetwork func()) {
	t := c.T
	f := feature.On(t, c.Node(1))
	c.MustCreate(1, "t", 3)
	require.NoError(t, c.Node(1).TransferLeadership(f.Ctx, stele.TopicPartition{}, "node-0"))
	producer, err := c.Node(1).NewProducer(stele.ProducerConfig{})
	require.NoError(t, err)
	produce := func(limit time.Duration) {
		ctx := f.Within(limit)
		for partition := range uint32(3) {
			_, err := producer.ProduceTo(ctx, "t", partition, feature.Padded("a", 2*mtu))
			require.NoError(t, err)
		}
	}
	produce(time.Second)

	breakNetwork()
	began := time.Now()
	metadata := make(chan error, 1)
	go func() {
		metadata <- testcluster.Persist(30*time.Second, func(ctx context.Context) error {
			return c.Node(1).Internals().Meta.SetSetting(ctx, "large", strings.Repeat("a", 2*mtu))
		})
	}()
	produce(30 * time.Second)
	require.NoError(t, <-metadata)
	t.Logf("writes resumed after %v", time.Since(began))

	for range 50 {
		c.Sleep(2 * time.Second)
		produce(time.Second)
	}
	require.NotEqual(t, 0, c.MetadataLeader())
}

// A tunnel carries the connections of one node. While it is broken, it loses the node's large packets.
type tunnel struct {
	net.Listener
	pipes  *pipenet.Network
	broken *atomic.Bool
}

func (t tunnel) Accept() (net.Conn, error) { return t.wrap(t.Listener.Accept()) }

func (t tunnel) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	return t.wrap(t.pipes.Dial(ctx, network, addr))
}

func (t tunnel) wrap(conn net.Conn, err error) (net.Conn, error) {
	if err != nil {
		return nil, err
	}
	return &tunnelConn{Conn: conn, broken: t.broken}, nil
}

type tunnelConn struct {
	net.Conn
	broken *atomic.Bool
	gap    bool // TCP delivers nothing that follows a lost packet
}

func (c *tunnelConn) Write(b []byte) (int, error) {
	c.gap = c.gap || (c.broken.Load() && len(b) > mtu)
	if c.gap {
		return len(b), nil
	}
	return c.Conn.Write(b)
}
