//go:build integration

package e2e

import (
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// Each value is checked by the first scrape after the change.
func TestReplicationMetricsAreCurrent(t *testing.T) {
	registry := prometheus.NewRegistry()
	testcluster.Run(t, testcluster.Options{Config: func(cfg *stele.Config) { cfg.Metrics = registry }}, func(c *testcluster.Cluster) {
		t := c.T
		c.StartAll()
		mustCreate(c, 0, "orders", 1)
		for _, at := range []stele.TopicPartition{{}, {Topic: "orders"}} {
			require.NoError(t, c.Node(0).TransferLeadership(t.Context(), at, "node-1"))
		}
		p, err := c.Node(0).NewProducer(stele.ProducerConfig{})
		require.NoError(t, err)
		lagAfter := func(entries int) float64 {
			c.Sleep(time.Second)
			for range entries {
				require.NoError(t, errorOf(p.Produce(t.Context(), "orders", stele.Record{})))
			}
			c.Sleep(200 * time.Millisecond)
			return gathered(t, registry, "stele_replication_lag_entries")
		}
		// The metadata may have a heartbeat entry in flight.
		require.LessOrEqual(t, lagAfter(50), 1.0)
		c.Sleep(time.Second)
		c.Kill(2)
		c.Sleep(2 * time.Second)
		require.EqualValues(t, 1, gathered(t, registry, "stele_replicas_silent"))
		require.EqualValues(t, 30, lagAfter(30))
		c.StartAll()
		c.Sleep(time.Second)
		require.Zero(t, c.Node(0).Status().Partitions[0].Lag)
	})
}

func TestReplicationSilenceFollowsTicks(t *testing.T) {
	config := func(cfg *stele.Config) {
		cfg.Tick, cfg.ElectionTicks, cfg.HeartbeatTicks = 10*time.Millisecond, 100, 50
	}
	testcluster.Run(t, testcluster.Options{Config: config}, func(c *testcluster.Cluster) {
		c.StartAll()
		mustCreate(c, 0, "orders", 1)
		c.Sleep(2 * time.Second)
		leader := c.Node(leaderOf(c, stele.TopicPartition{Topic: "orders"}))
		for range 20 {
			c.Sleep(50 * time.Millisecond)
			require.Empty(c.T, leader.Status().Partitions[0].Silent)
		}
	})
}

func TestElectionsAreLogged(t *testing.T) {
	core, logs := observer.New(zap.InfoLevel)
	testcluster.Run(t, testcluster.Options{Logger: zap.New(core)}, func(c *testcluster.Cluster) {
		t := c.T
		lines := func(message string) *observer.ObservedLogs {
			c.Sleep(3 * time.Second)
			return logs.FilterField(zap.String("node", "node-1")).FilterMessage(message)
		}
		c.StartAll()
		mustCreate(c, 0, "orders", 1)
		require.NoError(t, c.Node(0).TransferLeadership(t.Context(), stele.TopicPartition{Topic: "orders"}, "node-2"))
		elected := lines("leader elected")
		require.NotZero(t, elected.FilterField(zap.String("group", "metadata")).Len())
		require.NotZero(t, elected.FilterField(zap.String("group", "orders/0")).FilterField(zap.String("leader", "node-2")).Len())

		logs.TakeAll()
		mustCreate(c, 0, "wide", 30)
		require.NotZero(t, lines("partition leaders changed").Len())
		require.Less(t, lines("leader elected").Len(), 20)

		c.Isolate(0)
		require.Equal(t, 1, lines("leader lost").FilterField(zap.String("group", "metadata")).Len())
	})
}
