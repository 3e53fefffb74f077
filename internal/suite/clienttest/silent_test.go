//go:build integration

package clienttest

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/topic/kv"
	"github.com/stelelog/stele/transport"
)

// soon requires op to succeed within 500 ms.
func soon(t *testing.T, what string, op func(context.Context) error) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
	defer cancel()
	require.NoError(t, op(ctx), what)
}

// A listener has a long poll of every kind pending on one node.
type listener struct {
	sync.WaitGroup
	heard chan string
}

const listenerPartitions = 3

// listen starts the polls. Each reports every record of "orders", or every change of a key.
func listen(ctx context.Context, n *stele.Node, name string) *listener {
	l := &listener{heard: make(chan string, 64)}
	for p := range uint32(listenerPartitions) {
		r := must(n.NewReader(ctx, stele.TopicPartition{Topic: "orders", Partition: p}, stele.FromStart()))
		l.Go(func() {
			for errOf(r.Fetch(ctx, 1)) == nil {
				l.heard <- "reader"
			}
		})
	}
	all := must(n.NewTopicReader(ctx, stele.TopicReaderConfig{Topics: []string{"orders"}}))
	l.Go(func() {
		for range all.Records(ctx) {
			l.heard <- "topic reader"
		}
	})
	consumer := must(n.NewConsumer(ctx, stele.ConsumerConfig{Group: name, Topics: []string{"orders"}}))
	l.Go(func() {
		_ = consumer.Run(ctx, func(context.Context, stele.ConsumerRecord) error { l.heard <- "consumer"; return nil })
	})
	queue := must(n.CreateQueue(ctx, "orders", name, stele.QueueConfig{}))
	l.Go(func() {
		_ = queue.Run(ctx, func(context.Context, stele.QueueMessage) error { l.heard <- "queue"; return nil })
	})
	store := must(kv.Open(ctx, n, "app", kv.Config{}))
	from := must(store.Revision(ctx))
	l.Go(func() {
		for range store.Watch(ctx, "", from) {
			l.heard <- "watch"
		}
	})
	return l
}

func (l *listener) counts() map[string]int {
	counts := map[string]int{}
	for len(l.heard) > 0 {
		counts[<-l.heard]++
	}
	return counts
}

// Ten seconds after a node fell silent, short calls succeed and long polls have moved.
func TestASilentNodeCostsNothing(t *testing.T) {
	testcluster.Run(t, testcluster.Options{NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		c.Sleep(5 * time.Second) // the cluster's version is raised
		c.MustCreate(0, "orders", listenerPartitions)
		victim := c.MetadataLeader()
		addrs := []string{c.Member(0).Addr, c.Member(1).Addr, c.Member(2).Addr}
		connect := func(ctx context.Context, own string) (*stele.Node, error) {
			n, err := stele.Connect(ctx, stele.ClientConfig{Cluster: "test", Addrs: addrs, Transport: c.Net.Transport(own)})
			if err == nil {
				t.Cleanup(n.Abort)
			}
			return n, err
		}
		nodes := []*stele.Node{c.Node((victim + 1) % 3)}
		for i := range 3 {
			nodes = append(nodes, must(connect(t.Context(), fmt.Sprint("client:", i))))
		}
		ctx, cancel := context.WithCancel(t.Context())
		var listeners []*listener
		for i, n := range nodes {
			listeners = append(listeners, listen(ctx, n, fmt.Sprint("listener-", i)))
			defer listeners[i].Wait()
		}
		defer cancel()
		c.Sleep(time.Second)

		c.Isolate(victim)
		for i := range 9 {
			c.Net.Cut(fmt.Sprint("client:", i), addrs[victim])
			c.Net.Cut(addrs[victim], fmt.Sprint("client:", i))
		}
		c.Sleep(10 * time.Second)

		producer := must(nodes[1].NewProducer(stele.ProducerConfig{}))
		for p := range uint32(listenerPartitions) {
			soon(t, "produce", func(ctx context.Context) error { return errOf(producer.ProduceTo(ctx, "orders", p, record("x"))) })
		}
		soon(t, "put", func(ctx context.Context) error {
			return errOf(must(kv.Open(ctx, nodes[2], "app", kv.Config{})).Put(ctx, "key", nil))
		})
		c.Sleep(500 * time.Millisecond)
		for i, l := range listeners {
			const n = listenerPartitions
			assert.Equal(t, map[string]int{"reader": n, "topic reader": n, "consumer": n, "queue": n, "watch": 1}, l.counts(), "listener %d", i)
		}
		for i := len(nodes) - 1; i < 9; i++ {
			soon(t, "connect", func(ctx context.Context) error {
				n, err := connect(ctx, fmt.Sprint("client:", i))
				nodes = append(nodes, n)
				return err
			})
			soon(t, "list", func(ctx context.Context) error { return errOf(nodes[len(nodes)-1].ListTopics(ctx)) })
		}
		for _, n := range nodes {
			soon(t, "get", func(ctx context.Context) error {
				return errOf(must(kv.Open(ctx, n, "app", kv.Config{})).Get(ctx, "key"))
			})
			soon(t, "offsets", func(ctx context.Context) error { return errOf(n.Offsets(ctx, "orders")) })
		}
	})
}

// A forwardedPort reaches one member at the address "localhost:9000", and nothing else.
type forwardedPort struct {
	transport.Transport
	member string
}

func (f forwardedPort) Call(ctx context.Context, to, method string, req []byte) ([]byte, error) {
	if to == "localhost:9000" {
		return f.Transport.Call(ctx, f.member, method, req)
	}
	return f.Transport.Call(ctx, "nowhere:1", method, req)
}

func TestAClientBehindAForwardedPort(t *testing.T) {
	testcluster.Run(t, testcluster.Options{NoMetadataHashes: true}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		c.Sleep(5 * time.Second) // the cluster's version is raised
		must(c.Node(0).CreateTopic(t.Context(), "orders", stele.TopicConfig{Partitions: 3, Replicas: 1}))
		var blocked sync.Map
		connect := func(own string) *stele.Node {
			port := testcluster.Firewall{Transport: forwardedPort{c.Net.Transport(own), c.Member(1).Addr}, Blocked: &blocked}
			n := must(stele.Connect(t.Context(), stele.ClientConfig{Cluster: "test", Addrs: []string{"localhost:9000"}, Transport: port}))
			t.Cleanup(n.Abort)
			return n
		}
		c.Net.Cut("dropped:0", "nowhere:1")
		for _, own := range []string{"refused:0", "dropped:0"} {
			n := connect(own)
			producer := must(n.NewProducer(stele.ProducerConfig{}))
			for range 2 {
				for p := range uint32(3) { // one on each member
					soon(t, own, func(ctx context.Context) error { return errOf(producer.ProduceTo(ctx, "orders", p, record("x"))) })
				}
				soon(t, own, func(ctx context.Context) error { return errOf(n.Offsets(ctx, "orders")) })
				require.Equal(t, stele.Ready, n.Readiness().Code)
				require.Contains(t, n.Readiness().Reason, "relaying through localhost:9000")
				c.Sleep(7 * time.Second)
			}
		}

		blocked.Store("link.relay", true)
		n := connect("stranded:0")
		require.Equal(t, stele.LeaderSilent, n.Readiness().Code)
		require.Regexp(t, "node-1 does not answer at host-1:7942: .*unreachable", n.Readiness().Reason)
		ctx, cancel := context.WithTimeout(t.Context(), 15*time.Second)
		defer cancel()
		require.ErrorContains(t, errOf(must(n.NewProducer(stele.ProducerConfig{})).Produce(ctx, "orders", record("x"))), "does not answer at host-")
		blocked.Clear()
		require.NoError(t, n.WaitReady(t.Context()))
	})
}
