package kafkatest

import (
	"context"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/topic/kafka"
	"github.com/stelelog/stele/topic/topictest"
)

// patience bounds every wait. Only a failing test uses it up.
const patience = 2 * time.Minute

// A cluster has simulated disks and node links, and serves Kafka clients on loopback.
type cluster struct {
	*topictest.Cluster
	t     *testing.T
	ctx   context.Context
	addrs []string
}

// start returns a cluster of n nodes that all serve Kafka clients.
func start(t *testing.T, n int) *cluster {
	c := startNodes(t, n)
	for i := range n {
		c.serve(i, listen(t), kafka.Config{})
	}
	return c
}

func startNodes(t *testing.T, n int) *cluster {
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	t.Cleanup(cancel)
	return &cluster{t: t, ctx: ctx, Cluster: topictest.Start(t, n, func(cfg *stele.Config) { cfg.Tick = 100 * time.Millisecond })}
}

func listen(t testing.TB) net.Listener {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	return l
}

func (c *cluster) serve(i int, l net.Listener, cfg kafka.Config) {
	c.addrs = append(c.addrs, l.Addr().String())
	accepting, accept := context.WithCancel(c.ctx)
	serve(c.t, c.Node(i), watchedListener{l, accept}, cfg)
	<-accepting.Done()
}

type watchedListener struct {
	net.Listener
	accepting func()
}

func (l watchedListener) Accept() (net.Conn, error) {
	l.accepting()
	return l.Listener.Accept()
}

// serve serves until the test's other cleanups have closed its clients.
func serve(t testing.TB, node *stele.Node, l net.Listener, cfg kafka.Config) {
	ctx, cancel := context.WithCancel(context.Background())
	var served sync.WaitGroup
	served.Go(func() {
		if err := kafka.Serve(ctx, node, l, cfg); err != nil {
			assert.ErrorIs(t, err, stele.ErrClosed)
		}
	})
	t.Cleanup(func() { cancel(); served.Wait() })
}

func (c *cluster) create(name string, cfg stele.TopicConfig) {
	_, err := c.Node(0).CreateTopic(c.ctx, name, cfg)
	require.NoError(c.t, err)
}

func (c *cluster) franz(opts ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(opts, kgo.SeedBrokers(c.addrs...))...)
	require.NoError(c.t, err)
	c.t.Cleanup(client.Close)
	return client
}

// produce writes records to partition 0 with a native producer.
func (c *cluster) produce(topic string, records ...stele.Record) {
	p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
	require.NoError(c.t, err)
	_, err = p.ProduceTo(c.ctx, topic, 0, records...)
	require.NoError(c.t, err)
	require.NoError(c.t, p.Close(c.ctx))
}

// stored reads a whole topic, which must not be compacted, with a native reader on a node.
func (c *cluster) stored(node int, topic string) (records []stele.TopicRecord) {
	ranges, err := c.Node(node).Offsets(c.ctx, topic)
	require.NoError(c.t, err)
	n := 0
	for _, r := range ranges {
		n += int(r.End - r.Start)
	}
	require.NotZero(c.t, n)
	reader, err := c.Node(node).NewTopicReader(c.ctx, stele.TopicReaderConfig{Topics: []string{topic}})
	require.NoError(c.t, err)
	defer reader.Close()
	for r, err := range reader.Records(c.ctx) {
		require.NoError(c.t, err)
		if records = append(records, r); len(records) == n {
			break
		}
	}
	return records
}

// poll returns the next n records.
func (c *cluster) poll(client *kgo.Client, n int) (records []*kgo.Record) {
	for len(records) < n {
		fetches := client.PollRecords(c.ctx, n-len(records))
		require.NoError(c.t, fetches.Err())
		records = append(records, fetches.Records()...)
	}
	return records
}

func (c *cluster) await(what string, done func() bool) {
	c.t.Helper()
	for !done() {
		require.NoError(c.t, c.ctx.Err(), "waiting until %s", what)
		time.Sleep(20 * time.Millisecond)
	}
}

// numbered returns the decimal numbers from lo to before hi.
func numbered(lo, hi int) (values []string) {
	for i := lo; i < hi; i++ {
		values = append(values, fmt.Sprint(i))
	}
	return values
}

// consume returns the first n values that a new group gets.
func (c *cluster) consume(t *testing.T, client client, topic string, n int) (values []string) {
	ctx, stop := context.WithCancel(c.ctx)
	defer stop()
	var mu sync.Mutex
	require.NoError(t, client.consume(t, ctx, c.addrs, topic, client.name, func(v string) {
		mu.Lock()
		defer mu.Unlock()
		if values = append(values, v); len(values) == n {
			stop()
		}
	}))
	return values
}
