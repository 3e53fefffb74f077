//go:build integration

package pressure

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/feature"
	"github.com/stelelog/stele/internal/testkit/simfs"
	"github.com/stelelog/stele/topic"
	"github.com/stelelog/stele/topic/mirror"
	"github.com/stelelog/stele/topic/topictest"
	"github.com/stelelog/stele/transport"
)

// These tests use the kernel's TCP in real time. After a loss it delivers nothing until the packet has passed the
// queue again, which takes longer than the library's timeouts.

const (
	// megabyte needs 33 s of a line, with the headers of its packets.
	megabyte = 1_000_000
	// lineLimit leaves time for the packets that TCP itself sends twice, but not for a second copy.
	lineLimit = 55 * time.Second
)

// A farCluster is at the far end of a line.
type farCluster struct {
	*feature.Fixture
	line
	queue  time.Duration      // the depth of the line's queues
	client stele.ClientConfig // for the near end
}

// onLines runs a test for each depth of the queue, on a new cluster whose topic has one partition.
func onLines(t *testing.T, test func(c *farCluster)) {
	for _, queue := range []time.Duration{2 * time.Second, 3 * time.Second, 4 * time.Second} {
		t.Run(fmt.Sprint("queue of ", queue), func(t *testing.T) {
			l := newLine(t)
			t.Parallel()

			c := &farCluster{
				Fixture: feature.On(t, nil),
				line:    l,
				queue:   queue,
			}
			c.start(t)
			test(c)
		})
	}
}

func (c *farCluster) start(t *testing.T) {
	c.client.Trace = func(ctx context.Context, op topic.Operation) (context.Context, func(error)) {
		began := time.Now()
		return ctx, func(err error) {
			if took := time.Since(began); err != nil && took > time.Second {
				c.Logf("%s failed after %v: %v", op.Name, took, err)
			}
		}
	}
	c.Allow(3 * time.Minute)
	c.client.Secret = []byte("the secret of the far cluster, for tests")
	c.client.Dialer = c.near.dial
	c.client.Logger = zaptest.NewLogger(t, zaptest.Level(zap.WarnLevel))

	newTransport := func(string, string) transport.Transport {
		tr, err := transport.NewTCP(transport.TCPConfig{
			Listener: c.far.listen(farHost(len(c.client.Addrs))),
			Dialer:   c.far.dial,
			Secret:   c.client.Secret,
		})
		require.NoError(t, err)
		c.client.Addrs = append(c.client.Addrs, tr.Addr())
		return tr
	}
	c.Cluster = topictest.StartOn(t, 3, newTransport, func(cfg *stele.Config) {
		cfg.Cluster = "far"
		cfg.Tick = 0
		cfg.SegmentBytes = 0
		c.client.Cluster = cfg.Cluster
	})

	c.Create(orders, stele.TopicConfig{Partitions: 1})
	time.Sleep(5 * time.Second) // for the preferred leader to take over
}

// crossesOnce checks that a call moves a megabyte to one end of the line, and no second copy.
func (c *farCluster) crossesOnce(end string, call func()) {
	c.narrow(c.queue)
	began := time.Now()
	call()
	took := time.Since(began)

	time.Sleep(10 * time.Second) // a second copy may still be on its way
	c.Logf("it took %v and moved %d KB", took, c.carried(end)/1000)
	assert.Less(c, took, lineLimit)
	assert.Less(c, c.carried(end), megabyte*13/10)
}

// connect returns a producer at the near end that has found the leader.
func (c *farCluster) connect() *stele.Producer {
	node, err := stele.Connect(c.Ctx, c.client)
	require.NoError(c, err)
	c.Cleanup(node.Abort)

	p, err := node.NewProducer(stele.ProducerConfig{})
	require.NoError(c, err)
	c.produce(p, 0)
	return p
}

// produce writes one record. It may run on any goroutine.
func (c *farCluster) produce(p *stele.Producer, bytes int) {
	_, err := p.Produce(c.Within(90*time.Second), orders, stele.Record{Value: noise(bytes)})
	assert.NoError(c, err)
}

func TestALargeProduceCrossesARealLineOnce(t *testing.T) {
	onLines(t, func(c *farCluster) {
		p := c.connect()
		c.crossesOnce("far", func() { c.produce(p, megabyte) })
		require.Len(c, c.Read(orders), 2)
	})
}

func TestAWriteOnARealLineOutlastsItsLeader(t *testing.T) {
	onLines(t, func(c *farCluster) {
		p := c.connect()
		leader := c.Leader(orders, 0)
		c.narrow(c.queue)

		var write sync.WaitGroup
		write.Go(func() { c.produce(p, 2*large) })
		time.Sleep(8 * time.Second)
		c.unplug(leader)
		c.Kill(leader)

		failed := time.Now()
		write.Wait()
		c.Logf("written after %v", time.Since(failed))
		assert.Less(c, time.Since(failed), 45*time.Second, "the longest pause, and an upload to each other member")
	})
}

func TestAPullCrossesARealLineOnce(t *testing.T) {
	onLines(t, func(c *farCluster) {
		node, err := stele.Open(c.Ctx, stele.Config{Dir: "data", FS: simfs.New(1), JournalBytes: 8 << 20})
		require.NoError(c, err)
		defer node.Abort()
		require.NoError(c, node.WaitReady(c.Ctx))
		c.OK(node.CreateTopic(c.Ctx, orders, stele.TopicConfig{Partitions: 1}))

		remote := mirror.Dial(c.client)
		defer remote.Close()
		go func() { _ = remote.Pull(c.Ctx, node, mirror.Config{Topic: orders}) }() // it ends with remote

		p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(c, err)
		reader, err := node.NewReader(c.Ctx, stele.TopicPartition{Topic: orders}, stele.FromStart())
		require.NoError(c, err)
		defer reader.Close()

		mirrorOne := func(bytes int) {
			c.produce(p, bytes)
			c.OK(reader.Fetch(c.Within(90*time.Second), megabyte))
		}
		mirrorOne(0)
		c.crossesOnce("near", func() { mirrorOne(megabyte) })
	})
}
