//go:build integration

package pressure

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/pipenet"
)

// startWrites writes records of a size through a node, each with a deadline of 2 s.
func (c *cluster) startWrites(node *stele.Node, perSecond, size int) *trickle {
	p := c.producer(node, stele.ProducerConfig{})
	r := stele.Record{Value: noise(size)}
	return c.startCalls(perSecond, 2*time.Second, func(ctx context.Context) error {
		return withoutResult(p.Produce(ctx, orders, r))
	})
}

// stalledNodes returns the nodes that the members list under replication_stalled.
func (c *cluster) stalledNodes() (nodes []string) {
	for i := range c.Len() {
		problems, err := c.Node(i).Problems(c.Ctx)
		require.NoError(c, err)
		for _, p := range problems {
			if p.Code == "replication_stalled" {
				nodes = append(nodes, p.Subject.Node)
			}
		}
	}
	return nodes
}

func TestALeaderWhoseLinkCrawlsHandsOverUntilItIsRepaired(t *testing.T) {
	longtest.Skip(t)
	writers := map[string]func(c *cluster, leader int) *stele.Node{
		"client":   func(c *cluster, _ int) *stele.Node { return c.Current() },
		"follower": func(c *cluster, leader int) *stele.Node { return c.Node((leader + 1) % c.Len()) },
	}

	for name, writer := range writers {
		for _, size := range []int{1 << 10, 8 << 10} {
			t.Run(fmt.Sprint(name, " with records of ", size), func(t *testing.T) {
				onCluster(t, client, func(c *cluster) {
					slow := c.findLeader()
					leader := c.Leader(orders, 0)
					writes := c.startWrites(writer(c, leader), 25, size)
					defer writes.stop()
					time.Sleep(2 * time.Second)

					c.network.SetLink(slow, thin(256))
					began := time.Now()
					for c.Leader(orders, 0) == leader {
						require.Less(c, time.Since(began), 40*time.Second, "%d writes have failed", writes.failed.Load())
						time.Sleep(time.Second)
					}
					c.Logf("it handed over after %v", time.Since(began))
					time.Sleep(10 * time.Second)
					writes.take()

					// It is the preferred leader, but must not return while its link is thin.
					time.Sleep(10 * time.Second)
					require.Equal(c, 100, writes.take())
					writes.stop()
					time.Sleep(3 * time.Minute)
					require.NotEqual(c, leader, c.Leader(orders, 0))
					require.Contains(c, c.stalledNodes(), slow)

					c.network.SetLink(slow, fast)
					time.Sleep(45 * time.Second)
					require.Empty(c, c.stalledNodes())
				})
			})
		}
	}
}

func TestALeaderStaysUnlessItsOwnLinkHoldsUpTheWrites(t *testing.T) {
	setLinks := func(c *cluster, l pipenet.Link, members ...int) {
		for _, i := range members {
			c.network.SetLink(c.nameOf(i), l)
		}
	}

	// With the delay of two thin links, heartbeats would time out.
	near := thin(256)
	near.Delay = 10 * time.Millisecond

	cases := map[string]struct {
		perSecond, size int
		begin           func(c *cluster, leader int)
	}{
		"all links are thin":      {25, 8 << 10, func(c *cluster, _ int) { setLinks(c, near, 0, 1, 2) }},
		"both followers are thin": {25, 8 << 10, func(c *cluster, l int) { setLinks(c, near, l+1, l+2) }},
		"one follower is thin":    {25, 8 << 10, func(c *cluster, l int) { setLinks(c, thin(256), l+1) }},
		"its thin link is enough": {10, 100, func(c *cluster, l int) { setLinks(c, thin(256), l) }},
		"it is far away": {25, 1 << 10, func(c *cluster, l int) {
			// A sudden delay would look like a failure.
			for delay := time.Duration(0); delay <= 200*time.Millisecond; delay += 50 * time.Millisecond {
				setLinks(c, pipenet.Link{Delay: delay}, l)
				time.Sleep(time.Second)
			}
		}},
		"the syncs are slow": {25, 1 << 10, func(c *cluster, _ int) {
			c.diskRate.Store(100_000_000)
			c.syncTime.Store(int64(700 * time.Millisecond))
		}},
		"the disks are overloaded": {25, 64 << 10, func(c *cluster, _ int) { c.diskRate.Store(1_000_000) }},
		"the links are overloaded": {25, 32 << 10, func(c *cluster, _ int) {
			setLinks(c, pipenet.Link{Delay: linkDelay, BitsPerSecond: 4_000_000, Queue: 200 * time.Millisecond}, 0, 1, 2)
		}},
	}

	for name, test := range cases {
		t.Run(name, func(t *testing.T) {
			longtest.SkipSlow(t)
			onCluster(t, client, func(c *cluster) {
				c.findLeader()
				writes := c.startWrites(c.Current(), test.perSecond, test.size)
				defer writes.stop()
				terms := c.terms()

				test.begin(c, c.Leader(orders, 0))
				time.Sleep(45 * time.Second)
				c.Logf("%d%% of the writes succeeded", writes.take())
				assert.Equal(c, terms, c.terms())
				assert.Empty(c, c.stalledNodes())
			})
		})
	}
}

// Late commits make the followers time the link between them. A full probe would hold up their heartbeats for seconds.
func TestFollowersSendNoFullProbeOverAVeryThinLink(t *testing.T) {
	longtest.SkipSlow(t)
	onCluster(t, client, func(c *cluster) {
		c.findLeader()
		leader := c.Leader(orders, 0)
		for i := range c.Len() {
			c.network.SetLink(c.nameOf(i), pipenet.Link{Delay: 50 * time.Millisecond, BitsPerSecond: 48_000, PacketBytes: 500})
		}

		trafficOfFollowers := func() int64 {
			before := c.network.PathTraffic(c.nameOf(leader+1), c.nameOf(leader+2))
			time.Sleep(30 * time.Second)
			return c.network.PathTraffic(c.nameOf(leader+1), c.nameOf(leader+2)) - before
		}
		idle := trafficOfFollowers()

		// Each record takes more than half a second to commit.
		writes := c.startWrites(c.Node(leader), 1, 1200)
		defer writes.stop()

		const fullProbe = 32 << 10
		assert.Less(c, trafficOfFollowers()-idle, int64(fullProbe/2))
		assert.Equal(c, 100, writes.take())
	})
}
