//go:build integration

package clustertest

import (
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
