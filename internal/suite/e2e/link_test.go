//go:build integration

package e2e

import (
	"context"
	"fmt"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/metastore"
	"github.com/stelelog/stele/topic/statuspage"
)

func cutLink(c *testcluster.Cluster, i, j int) {
	c.Net.Cut(c.Member(i).Addr, c.Member(j).Addr)
	c.Net.Cut(c.Member(j).Addr, c.Member(i).Addr)
}

func startAtNewestVersion(c *testcluster.Cluster) {
	c.StartAll()
	c.Eventually(func() bool { return version(c, 0) == metastore.NewestVersion }, "the newest cluster version")
}

// linkPipeline passes records through a consumer group, transactions, fan-out and a
// queue, with workers on every node.
type linkPipeline struct {
	c       *testcluster.Cluster
	mu      sync.Mutex
	arrived map[string]int
}

const linkPartitions = 3

func startLinkPipeline(c *testcluster.Cluster) (p *linkPipeline, stop func()) {
	t, p := c.T, &linkPipeline{c: c, arrived: map[string]int{}}
	ctx, cancel := context.WithCancel(t.Context())
	for _, name := range []string{"in", "out", "child"} {
		mustCreate(c, 0, name, linkPartitions)
	}
	require.NoError(t, c.Node(0).Attach(ctx, "out", "child", stele.AttachConfig{}))
	var workers sync.WaitGroup
	for i := range c.Size() {
		n := c.Node(i)
		q, err := n.CreateQueue(ctx, "child", "work", stele.QueueConfig{})
		if err != nil {
			q, err = n.OpenQueue(ctx, "child", "work")
		}
		require.NoError(t, err)
		workers.Go(func() {
			err := n.Transform(ctx, stele.ConsumerConfig{Group: "copy", Topics: []string{"in"}}, func(ctx context.Context, tx *stele.Tx, r stele.ConsumerRecord) error {
				return tx.ProduceTo(ctx, "out", (r.Partition+1)%linkPartitions, stele.Record{Key: r.Value, Value: r.Value})
			})
			if ctx.Err() == nil {
				t.Errorf("Transform on %s: %v", n.Name(), err)
			}
		})
		workers.Go(func() {
			err := q.Run(ctx, func(_ context.Context, m stele.QueueMessage) error {
				p.mu.Lock()
				defer p.mu.Unlock()
				p.arrived[string(m.Value)]++
				return nil
			})
			if ctx.Err() == nil {
				t.Errorf("Queue.Run on %s: %v", n.Name(), err)
			}
		})
	}
	return p, func() { cancel(); workers.Wait() }
}

// round writes from every node to every partition, and requires that every node can
// read it all and that the queue delivers it, within limit.
func (p *linkPipeline) round(name string, limit time.Duration) {
	c, t, begin := p.c, p.c.T, time.Now()
	ctx, cancel := context.WithTimeout(t.Context(), limit)
	defer cancel()
	var want []string
	var clients sync.WaitGroup
	for i := range c.Size() {
		n := c.Node(i)
		producer, err := n.NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		defer producer.Close(ctx)
		run := func(what string, op func() error) {
			clients.Go(func() {
				if err := op(); err != nil {
					t.Errorf("%s: %s on %s: %v", name, what, n.Name(), err)
				}
			})
		}
		run("DescribeCluster", func() error { _, err := n.DescribeCluster(ctx); return err })
		for k := range uint32(linkPartitions) {
			produced, accepted := fmt.Sprint(name, " produced ", i, k), fmt.Sprint(name, " accepted ", i, k)
			want = append(want, produced, accepted)
			run("ProduceTo", func() error {
				_, err := producer.ProduceTo(ctx, "in", k, stele.Record{Value: []byte(produced)})
				return err
			})
			run("AcceptTo", func() error {
				d, err := n.AcceptTo(ctx, "in", k, stele.Record{Value: []byte(accepted)})
				if err != nil {
					return err
				}
				return d.Wait(ctx)
			})
		}
	}
	clients.Wait()
	for i := range c.Size() {
		var read []string
		for k := range uint32(linkPartitions) {
			read = append(read, c.ReadAll(ctx, i, stele.TopicPartition{Topic: "in", Partition: k})...)
		}
		require.Subset(t, read, want)
	}
	for _, value := range want {
		c.Eventually(func() bool {
			p.mu.Lock()
			defer p.mu.Unlock()
			return p.arrived[value] > 0
		}, value)
	}
	t.Logf("%s: %v", name, time.Since(begin))
	require.Less(t, time.Since(begin), limit, name)
}

func metricSum(c *testcluster.Cluster, registry *prometheus.Registry, name string, labels ...string) (sum float64) {
	families, err := registry.Gather()
	require.NoError(c.T, err)
	for _, f := range families {
	series:
		for _, m := range f.GetMetric() {
			have := map[string]string{}
			for _, l := range m.GetLabel() {
				have[l.GetName()] = l.GetValue()
			}
			for i := 0; i < len(labels); i += 2 {
				if have[labels[i]] != labels[i+1] {
					continue series
				}
			}
			if f.GetName() == name {
				sum += m.GetGauge().GetValue() + m.GetCounter().GetValue()
			}
		}
	}
	return sum
}

func TestOneBrokenLink(t *testing.T) {
	longtest.SkipSlow(t)
	// Nodes are numbered from the metadata leader.
	for name, cuts := range map[string][][2]int{
		"between followers":   {{1, 2}, {2, 1}},
		"to the leader":       {{1, 0}},
		"from the leader":     {{0, 1}},
		"with the leader":     {{0, 1}, {1, 0}},
		"one way, no leaders": {{1, 2}},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "with the leader" {
				longtest.Skip(t)
			}
			registry := prometheus.NewRegistry()
			testcluster.Run(t, testcluster.Options{Config: func(cfg *stele.Config) { cfg.Metrics = registry }}, func(c *testcluster.Cluster) {
				t := c.T
				startAtNewestVersion(c)
				p, stop := startLinkPipeline(c)
				defer stop()
				p.round("before", time.Minute)
				c.Sleep(5 * time.Second)
				require.Zero(t, metricSum(c, registry, "stele_relay_bytes_total"))

				leader := c.MetadataLeader()
				at := func(k int) int { return (leader + k) % 3 }
				for _, cut := range cuts {
					c.Net.Cut(c.Member(at(cut[0])).Addr, c.Member(at(cut[1])).Addr)
				}
				p.round("at the cut", 15*time.Second)
				c.Sleep(40 * time.Second)
				p.round("later", time.Second)

				a, b, via := c.Node(at(cuts[0][0])), c.Node(at(cuts[0][1])), c.Node(at(3-cuts[0][0]-cuts[0][1]))
				for _, m := range a.Members() {
					require.False(t, m.Liveness.Dead, m.Name)
				}
				reason := fmt.Sprintf("the link from %s to %s is broken, relaying through %s", a.Name(), b.Name(), via.Name())
				require.Equal(t, stele.Readiness{Code: stele.Ready, Reason: reason}, a.Readiness())
				require.Equal(t, stele.Readiness{Code: stele.Ready}, via.Readiness())
				require.Equal(t, 1.0, metricSum(c, registry, "stele_link_relayed", "node", a.Name(), "peer", b.Name()))
				require.Equal(t, 7.0, metricSum(c, registry, "stele_link_up"))
				page := httptest.NewRecorder()
				statuspage.Handler(b).ServeHTTP(page, httptest.NewRequest("GET", "/", nil))
				require.Contains(t, page.Body.String(), reason)

				c.Net.HealAll()
				c.Sleep(5 * time.Second)
				relayed := metricSum(c, registry, "stele_relay_bytes_total")
				c.Sleep(2 * time.Second)
				require.Equal(t, relayed, metricSum(c, registry, "stele_relay_bytes_total"), "the detour is still in use")
				require.Equal(t, stele.Readiness{Code: stele.Ready}, a.Readiness())
				p.round("healed", time.Second)
				for value, n := range p.arrived {
					require.Equal(t, 1, n, value)
				}
			})
		})
	}
}

// The joiner is cut from the metadata leader, which also has the only copy of a log.
func TestJoinAndCopyAroundABrokenLink(t *testing.T) {
	config := func(cfg *stele.Config) { cfg.NoRebalance = true }
	testcluster.Run(t, testcluster.Options{Config: config}, func(c *testcluster.Cluster) {
		t, ctx := c.T, c.T.Context()
		startAtNewestVersion(c)
		leader := c.MetadataLeader()
		info, err := c.Node(0).CreateTopic(ctx, "orders", stele.TopicConfig{Partitions: 3, Replicas: 1})
		require.NoError(t, err)
		at := stele.TopicPartition{Topic: "orders"}
		for info.Partitions[at.Partition].Replicas[0].Node != c.Node(leader).Status().Node {
			at.Partition++
		}
		producer, err := c.Node(leader).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		for range 40 {
			_, err = producer.ProduceTo(ctx, "orders", at.Partition, stele.Record{Value: []byte(strings.Repeat("x", 32<<10))})
			require.NoError(t, err)
		}
		require.NoError(t, producer.Close(ctx))

		joiner, begin := c.Add(), time.Now()
		cutLink(c, leader, joiner)
		c.Start(joiner)
		c.WaitReady()
		t.Logf("ready after %v", time.Since(begin))
		require.Less(t, time.Since(begin), 15*time.Second)
		require.NoError(t, c.Node(joiner).MoveReplica(ctx, at, c.Member(leader).Name, c.Member(joiner).Name))
		c.Eventually(func() bool { return on(c, joiner, "orders", c.Node(joiner).Status().Node) == 1 }, "the move")
		require.Len(t, c.ReadAll(ctx, joiner, at), 40)
	})
}

func TestRelayFailsOver(t *testing.T) {
	longtest.Skip(t)
	testcluster.Run(t, testcluster.Options{Nodes: 5}, func(c *testcluster.Cluster) {
		startAtNewestVersion(c)
		cutLink(c, 0, 1)
		for range 2 {
			relay := -1
			c.Eventually(func() bool {
				for i := 2; i < 5; i++ {
					if c.Node(i) != nil && strings.HasSuffix(c.Node(0).Readiness().Reason, "through "+c.Member(i).Name) {
						relay = i
					}
				}
				return relay >= 0
			}, "a relay")
			begin := time.Now()
			c.PowerLoss(relay)
			c.Eventually(func() bool {
				reason := c.Node(0).Readiness().Reason
				return strings.Contains(reason, "through") && !strings.HasSuffix(reason, c.Member(relay).Name)
			}, "another relay")
			require.Less(c.T, time.Since(begin), 10*time.Second)
		}
	})
}

func TestDeadNodeIsNoBrokenLink(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		c.StartAll()
		down := (c.MetadataLeader() + 1) % 3
		for _, step := range []func(int){c.Isolate, c.Rejoin, c.PowerLoss, c.Start} {
			step(down)
			for range 30 {
				c.Sleep(200 * time.Millisecond)
				require.Empty(c.T, c.Node(c.MetadataLeader()).Readiness().Reason)
			}
		}
	})
}
