//go:build integration

package e2e

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/virtual"
	"github.com/stelelog/stele/topic/topictest"
)

func TestSoleVoterSkipsElectionTimeout(t *testing.T) {
	virtual.Test(t, func(t *testing.T) {
		const tick, electionTicks = 20 * time.Millisecond, 100
		begin := time.Now()
		c := topictest.Start(t, 1, func(cfg *stele.Config) { cfg.Tick, cfg.ElectionTicks = tick, electionTicks })
		_, err := c.Node(0).CreateTopic(t.Context(), "orders", stele.TopicConfig{})
		require.NoError(t, err)
		require.Less(t, time.Since(begin), electionTicks*tick)
	})
}
