//go:build integration

package scalebench

import (
	"context"
	"fmt"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/longtest"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// The tests in this file guard that joins and decommissions wait for no timer. Their times are virtual.

// startSingleNode starts the node that is to grow, with a record in a topic that grows with it.
func startSingleNode(c *testcluster.Cluster) {
	c.StartAll()
	_, err := c.Node(0).CreateTopic(c.T.Context(), "greetings", stele.TopicConfig{})
	require.NoError(c.T, err)
	require.NoError(c.T, writeOn(c, 0))
}

// writeOn changes a partition and the metadata through node i. It allows for elections.
func writeOn(c *testcluster.Cluster, i int) error {
	ctx, cancel := context.WithTimeout(c.T.Context(), 5*time.Second)
	defer cancel()

	producer, err := c.Node(i).NewProducer(stele.ProducerConfig{})
	if err != nil {
		return err
	}
	if _, err := producer.Produce(ctx, "greetings", stele.Record{Value: []byte("hello")}); err != nil {
		return err
	}
	_, err = c.Node(i).SetRetention(ctx, "greetings", stele.Retention{Bytes: time.Now().UnixMilli()})
	return err
}

func TestOneNodeGrowsToThreeWithinASecond(t *testing.T) {
	for lost := range 3 {
		testcluster.Run(t, testcluster.Options{Nodes: 1, Seed: uint64(lost)}, func(c *testcluster.Cluster) {
			startSingleNode(c)
			c.Close(0)
			c.Add()
			c.Add()

			began := time.Now()
			for i := range 3 {
				c.Start(i)
			}
			var programs errgroup.Group
			for i := range 3 {
				programs.Go(func() error { return c.Node(i).WaitInSync(c.T.Context()) })
			}
			require.NoError(c.T, programs.Wait())
			c.T.Logf("in sync after %v", time.Since(began))
			require.Less(c.T, time.Since(began), time.Second)

			c.Kill(lost)
			require.NoError(c.T, writeOn(c, (lost+1)%3))
		})
	}
}

// A second voter would stop the cluster by dying, so it gets no vote in its first two seconds.
// That also holds beside an earlier joiner that has died.
//
// Property: J10
func TestAJoinerThatDiesAtOnceStopsNothing(t *testing.T) {
	longtest.SkipSlow(t)
	for _, joiners := range []int{1, 2} {
		for _, lifetime := range []time.Duration{100 * time.Millisecond, 500 * time.Millisecond, 1900 * time.Millisecond} {
			t.Run(fmt.Sprintf("%d for %v", joiners, lifetime), func(t *testing.T) {
				testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
					startSingleNode(c)
					c.Sleep(15 * time.Second) // the leader is no longer new

					for range joiners {
						i := c.Add()
						c.Start(i)
						c.Sleep(lifetime)
						c.Kill(i)
					}
					for range 3 {
						require.NoError(c.T, writeOn(c, 0))
						c.Sleep(5 * time.Second)
					}
				})
			})
		}
	}
}

// Two nodes with the same faulty build die together.
func TestTwoJoinersThatFailAtTheirStartStopNothing(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 1}, func(c *testcluster.Cluster) {
		startSingleNode(c)
		c.Sleep(15 * time.Second) // the leader is no longer new

		joiners := []int{c.Add(), c.Add()}
		for _, i := range joiners {
			c.Start(i)
		}
		c.Sleep(200 * time.Millisecond)
		for _, i := range joiners {
			c.Kill(i)
		}

		c.Sleep(5 * time.Second)
		require.NoError(c.T, writeOn(c, 0))
	})
}

// startFourVoters starts a cluster without topics, from which one node can leave.
func startFourVoters(c *testcluster.Cluster) {
	c.StartAll()
	fourth := c.Add()
	c.Start(fourth)
	require.NoError(c.T, c.Node(fourth).WaitInSync(c.T.Context()))
	c.Sleep(time.Second)
}

// decommission removes a member through another or itself, and returns how long that took.
func decommission(c *testcluster.Cluster, via, leaver int) time.Duration {
	began := time.Now()
	d, err := c.Node(via).Decommission(c.T.Context(), c.Member(leaver).Name, stele.DecommissionOptions{})
	require.NoError(c.T, err)
	require.NoError(c.T, d.Wait(c.T.Context()))

	c.T.Logf("removed after %v", time.Since(began))
	return time.Since(began)
}

func TestAnEmptyNodeLeavesWithinASecond(t *testing.T) {
	// The numbers count from the metadata leader.
	for name, test := range map[string]struct{ via, leaver int }{
		"a follower":              {via: 0, leaver: 1},
		"a follower, by its call": {via: 1, leaver: 1},
		"the leader":              {via: 1, leaver: 0},
		"the leader, by its call": {via: 0, leaver: 0},
	} {
		t.Run(name, func(t *testing.T) {
			testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
				startFourVoters(c)
				leader := c.MetadataLeader()
				require.Less(c.T, decommission(c, (leader+test.via)%4, (leader+test.leaver)%4), time.Second)
			})
		})
	}
}

func TestAProbedNodeKeepsItsNotice(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		startFourVoters(c)
		leader := c.MetadataLeader()
		leaver := (leader + 1) % 4
		require.HTTPSuccess(c.T, c.Node(leaver).ReadyHandler().ServeHTTP, http.MethodGet, "/ready", nil)
		c.Sleep(30 * time.Second) // some load balancers probe this rarely

		took := decommission(c, leader, leaver)
		require.Greater(c.T, took, 5*time.Second)
		require.Less(c.T, took, 7*time.Second)
	})
}
