//go:build integration

package clustertest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
	"github.com/stelelog/stele/transport"
)

func TestAMemberMayStopRightAfterTheFirstReadiness(t *testing.T) {
	for victim := range 3 {
		slow := transport.Faults{MinLatency: 20 * time.Millisecond, MaxLatency: 20 * time.Millisecond}
		testcluster.Run(t, testcluster.Options{Faults: slow}, func(c *testcluster.Cluster) {
			for i := range 3 {
				c.Start(i)
			}
			require.NoError(c.T, c.Node(victim).WaitReady(c.T.Context()))
			c.Kill(victim)

			_, err := c.Node((victim+1)%3).EnsureTopic(c.T.Context(), "t", stele.TopicConfig{Retention: stele.Retention{Age: day}})
			require.NoError(c.T, err)
		})
	}
}

func TestReadinessWaitsOnlyBrieflyForAVersionThatCannotRise(t *testing.T) {
	testcluster.Run(t, testcluster.Options{}, func(c *testcluster.Cluster) {
		c.Start(0)
		c.Start(1)
		c.StartWith(2, func(cfg *stele.Config) { cfg.MaxVersion = 1 })
		c.Eventually(func() bool { return c.Node(0).Readiness().Ready() }, "the node serves")

		wait := func(limit time.Duration) time.Duration {
			ctx, cancel := context.WithTimeout(c.T.Context(), limit)
			defer cancel()
			began := time.Now()
			require.NoError(c.T, c.Node(0).WaitReady(ctx))
			return time.Since(began)
		}
		require.Equal(c.T, time.Second, wait(2*time.Second), "half of the caller's time")
		require.Equal(c.T, 2*time.Second, wait(time.Minute), "the rest of three seconds")
		require.Zero(c.T, wait(time.Minute))
		require.EqualValues(c.T, 1, c.Node(0).Internals().Meta.ClusterVersion())
	})
}
