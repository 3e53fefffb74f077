//go:build integration

package e2e

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// onlyDir clears the settings that identify a node and connect it to others.
func onlyDir(cfg *stele.Config) {
	cfg.Cluster, cfg.Name, cfg.InitialMembers, cfg.Transport = "", "", nil, nil
}

func TestSingleNodeNeedsOnlyDir(t *testing.T) {
	testcluster.Run(t, testcluster.Options{Nodes: 1, Config: onlyDir}, func(c *testcluster.Cluster) {
		t, ctx := c.T, c.T.Context()
		c.Start(0)
		require.Equal(t, "local", c.Node(0).Addr())
		p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		_, err = c.Node(0).CreateTopic(ctx, "orders", stele.TopicConfig{Retention: stele.Retention{Age: time.Hour}})
		require.NoError(t, err)
		_, err = p.Produce(ctx, "orders", stele.Record{Value: []byte("one")})
		require.NoError(t, err)

		c.PowerLoss(0)
		c.Start(0)
		second := produceTo(c, 0, "orders", 0, 2)
		require.Equal(t, []string{"one", second}, readAll(c, 0, "orders", 0))
	})
}

func TestSingleNodeGrows(t *testing.T) {
	defaults := func(cfg *stele.Config) { cfg.Cluster, cfg.InitialMembers = "", nil }
	testcluster.Run(t, testcluster.Options{Nodes: 1, Config: defaults}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartWith(0, onlyDir)
		mustCreate(c, 0, "orders", 1)
		value := produceTo(c, 0, "orders", 0, 1)
		c.Close(0)

		c.Add()
		c.Add()
		c.StartAll()
		c.Eventually(func() bool { return seat(c, 0, 1) == stele.SeatVoter && seat(c, 0, 2) == stele.SeatVoter }, "three voters")
		require.Equal(t, []string{value}, readAll(c, 2, "orders", 0))
		require.Equal(t, c.Member(0).Addr, c.Node(2).Members()[0].Addr)

		c.Close(0)
		cfg := c.Config(0)
		onlyDir(&cfg)
		_, err := stele.Open(t.Context(), cfg)
		var invalid *stele.ConfigError
		require.ErrorAs(t, err, &invalid)
		require.Equal(t, "Listen", invalid.Field)
		c.StartAll()
	})
}

func TestSingleNodeRejectsIncompleteNetwork(t *testing.T) {
	for field, cfg := range map[string]stele.Config{
		"Listen":         {Secret: make([]byte, 32)},
		"Advertise":      {Listen: "127.0.0.1:0"},
		"InitialMembers": {Cluster: "orders", Name: "orders-1"},
	} {
		cfg.Dir = t.TempDir()
		_, err := stele.Open(t.Context(), cfg)
		var invalid *stele.ConfigError
		require.ErrorAs(t, err, &invalid)
		require.Equal(t, field, invalid.Field)
	}
}

func TestCallsWaitForStartup(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		t := c.T
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		result := make(chan error, 1)
		create := func(n *stele.Node, name string) {
			_, err := n.CreateTopic(ctx, name, stele.TopicConfig{Retention: stele.Retention{Age: time.Hour}})
			result <- err
		}
		for _, name := range []string{"first-start", "restart"} {
			c.Start(0)
			go create(c.Node(0), name)
			_, err := c.Node(0).ListTopics(t.Context())
			require.ErrorIs(t, err, stele.ErrNotReady, "a call without a deadline gives up")
			require.Equal(t, stele.OutcomeRetry, stele.OutcomeOf(err))
			c.Sleep(time.Second)
			c.StartAll()
			require.NoError(t, <-result)
			c.PowerLossAll()
		}
		c.Start(0)
		go create(c.Node(0), "closed")
		c.Sleep(time.Second)
		c.Close(0)
		require.ErrorIs(t, <-result, stele.ErrClosed)
	})
}

func TestAllAddressesChangeRepeatedly(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		c.StartAll()
		for _, prefix := range []string{"second", "third", "host"} { // the last is the original
			c.Sleep(7 * time.Second) // heartbeats record the addresses
			for i := range c.Size() {
				c.Close(i)
				c.MoveTo(i, fmt.Sprintf("%s-%d:7942", prefix, i+1))
			}
			start := time.Now()
			c.StartAll()
			c.T.Log(prefix, time.Since(start))
			require.Less(c.T, time.Since(start), 6*time.Second, "virtual time, with room for split votes")
		}
	})
}
