//go:build integration

package scalebench

import (
	"crypto/rand"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/transport"
)

// The tests in this file follow the leaders of one topic on three nodes through restarts. Their times are virtual.

const ledByEach = 16

var evenLeaders = [3]int{ledByEach, ledByEach, ledByEach}

// withEvenLeaders runs test on a cluster whose partitions have had their preferred leaders for a while.
func withEvenLeaders(t *testing.T, test func(*testcluster.Cluster)) {
	longtest.SkipSlow(t)
	testcluster.Run(t, testcluster.Options{Seed: 1}, func(c *testcluster.Cluster) {
		c.StartAll()
		c.MustCreate(0, "orders", 3*ledByEach)
		c.EventuallyLong(func() bool { return leaders(c) == evenLeaders }, "even leaders")
		c.Sleep(time.Second)
		test(c)
	})
}

// leaders returns how many partitions each node leads.
func leaders(c *testcluster.Cluster) (led [3]int) {
	for i := range led {
		if c.Node(i) == nil {
			continue
		}
		for _, p := range c.Node(i).Status().Partitions {
			if p.Topic == "orders" && p.Role.IsLeader() {
				led[i]++
			}
		}
	}
	return led
}

// handedBack returns the transfers to preferred leaders that node i has made since it started.
func handedBack(c *testcluster.Cluster, i int) int {
	return int(c.Node(i).Internals().Topics.Stats().HandedBack)
}

// restartAllInTurn stops all nodes and starts them again. The last to stop then wins every election.
func restartAllInTurn(c *testcluster.Cluster, configure func(*stele.Config)) {
	for i := range 3 {
		c.Close(i)
		c.Sleep(200 * time.Millisecond)
	}
	for i := range 3 {
		c.StartWith(i, configure)
	}
	c.Eventually(func() bool { return leaders(c) == [3]int{0, 0, 3 * ledByEach} }, "one node leads all")
}

func asBefore(*stele.Config) {}

func TestLeadersSpreadSoonAfterAllNodesWereRestarted(t *testing.T) {
	withEvenLeaders(t, func(c *testcluster.Cluster) {
		restartAllInTurn(c, asBefore)
		c.Sleep(3 * time.Second)
		require.Equal(c.T, evenLeaders, leaders(c))
	})
}

func TestANodeInACrashLoopGetsItsLeadershipsOnlyOnce(t *testing.T) {
	withEvenLeaders(t, func(c *testcluster.Cluster) {
		restartAllInTurn(c, asBefore)
		c.Sleep(2500 * time.Millisecond) // nothing is known against it yet, so it gets its share once

		for range 20 {
			c.Kill(0)
			c.Sleep(3 * time.Second)
			c.Start(0)
			c.Sleep(3 * time.Second)
			require.Zero(c.T, leaders(c)[0])
		}
	})
}

// A starving transport loses the large frames to one node, which therefore responds to heartbeats but falls behind.
type starving struct {
	transport.Transport
	addr string
}

func (s starving) Send(to string, class transport.Class, frame []byte) {
	if to != s.addr || len(frame) < 16<<10 {
		s.Transport.Send(to, class, frame)
	}
}

func TestANodeThatIsBehindGetsNoLeadershipsAfterARestartOfAll(t *testing.T) {
	withEvenLeaders(t, func(c *testcluster.Cluster) {
		restartAllInTurn(c, func(cfg *stele.Config) { cfg.Transport = starving{cfg.Transport, c.Member(0).Addr} })

		incompressible := make([]byte, 32<<10)
		_, _ = rand.Read(incompressible) // it never fails
		producer, err := c.Node(2).NewProducer(stele.ProducerConfig{})
		require.NoError(c.T, err)
		write := func() (slowest time.Duration) {
			for p := range uint32(3 * ledByEach) {
				began := time.Now()
				_, err := producer.ProduceTo(c.T.Context(), "orders", p, stele.Record{Value: incompressible})
				require.NoError(c.T, err)
				slowest = max(slowest, time.Since(began))
			}
			return slowest
		}

		for began := time.Now(); time.Since(began) < 7*time.Second; c.Sleep(300 * time.Millisecond) {
			require.Less(c.T, write(), 100*time.Millisecond, "a transfer that fails pauses writes for an election timeout")
		}
		require.Equal(c.T, [3]int{0, ledByEach, 2 * ledByEach}, leaders(c))
	})
}

func TestARollingDeployHandsNoLeadershipBackWhileItRuns(t *testing.T) {
	withEvenLeaders(t, func(c *testcluster.Cluster) {
		for i := range 3 {
			require.Zero(c.T, handedBack(c, i))
			c.Close(i)
			c.Start(i)
			require.NoError(c.T, c.Node(i).WaitInSync(c.T.Context()))
			c.Sleep(4 * time.Second)
		}
		for i := range 3 {
			require.Zero(c.T, handedBack(c, i))
		}
	})
}
