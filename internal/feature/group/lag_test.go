package group_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/stelelog/stele"
	"github.com/stelelog/stele/internal/testkit/testcluster"
)

// scrape sums a metric over the nodes, by consumer group.
func scrape(t *testing.T, registry *prometheus.Registry, name string) map[string]float64 {
	return testcluster.Series(t, registry, name, "consumer_group")
}

func TestLagMetric(t *testing.T) {
	registry := prometheus.NewRegistry()
	run(t, 3, 3, func(t *testing.T, f *fixture) {
		requireLag := func(lag, unknown float64) {
			t.Helper()
			require.Equal(t, map[string]float64{"g": lag, "+other": 0}, scrape(t, registry, "stele_consumer_lag"))
			require.Equal(t, unknown, scrape(t, registry, "stele_consumer_lag_unknown_partitions")[""])
		}
		f.write(10, 0, 1, 2)
		require.NoError(t, f.node().ResetGroup(f.ctx, "g", "orders", stele.FromStart()))
		requireLag(30, 0)
		f.consume(30)
		requireLag(0, 0)
		f.write(4, 0, 1, 2)

		// Scrapes add no raft messages to those of an idle cluster.
		time.Sleep(10 * time.Second)
		messages := func() float64 { return scrape(t, registry, "stele_messages_total")[""] }
		before := messages()
		for range 20 {
			requireLag(12, 0)
			time.Sleep(100 * time.Millisecond)
		}
		scraped := messages() - before
		time.Sleep(2 * time.Second)
		require.LessOrEqual(t, scraped, 1.2*(messages()-before-scraped), "scrapes woke partitions")

		// Each node dies in turn, so the coordinator does too. The partition with one
		// replica is then unknown.
		_, err := f.node().CreateTopic(f.ctx, "single", stele.TopicConfig{Partitions: 3, Replicas: 1})
		require.NoError(t, err)
		require.NoError(t, f.node().ResetGroup(f.ctx, "g", "single", stele.FromStart()))
		for i := range 3 {
			f.Kill(i)
			time.Sleep(8 * time.Second)
			requireLag(12, 1)
			f.Restart(i)
			f.WaitReady()
		}

		require.NoError(t, f.node().DeleteGroup(f.ctx, "g"))
		require.NotContains(t, scrape(t, registry, "stele_consumer_lag"), "g")
	}, func(cfg *stele.Config) { cfg.Metrics = registry })
}

func TestLagMetricNamesTheWorstGroups(t *testing.T) {
	registry := prometheus.NewRegistry()
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		const groups = 104
		f.write(groups, 0)
		want := map[string]float64{"+other": 1 + 2 + 3 + 4}
		for lag := 1; lag <= groups; lag++ {
			name := fmt.Sprint("g", lag)
			require.NoError(t, f.node().ResetGroup(f.ctx, name, "orders", stele.FromOffset(stele.Offset(groups-lag))))
			if lag > 4 {
				want[name] = float64(lag)
			}
		}
		require.Equal(t, want, scrape(t, registry, "stele_consumer_lag"))
	}, func(cfg *stele.Config) { cfg.Metrics = registry })
}

func TestMetricsByGroupAndTopic(t *testing.T) {
	registry := prometheus.NewRegistry()
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		f.createTopic("refunds", stele.TopicConfig{})
		f.createTopic("failed", stele.TopicConfig{})
		f.write(3, 0)
		c := f.start(stele.ConsumerConfig{Topics: []string{"orders", "refunds"}, DeadLetter: "failed", MaxAttempts: 2}, func(_ context.Context, r stele.ConsumerRecord, _ int) error {
			if r.Offset == 1 {
				return errTransient
			}
			return nil
		})
		f.awaitLag(0)
		require.NoError(t, c.Pause())
		f.writeTo("refunds", 4, 0)
		require.Equal(t, map[string]float64{"g orders": 0, "g refunds": 4}, testcluster.Series(t, registry, "stele_consumer_topic_lag", "consumer_group", "topic"))
		require.Subset(t, testcluster.Series(t, registry, "stele_consumer_handled_total", "consumer_group", "topic", "result"),
			map[string]float64{"g orders processed": 2, "g orders failed": 2, "g orders dead_lettered": 1, "g refunds processed": 0})
	}, func(c *stele.Config) { c.Metrics = registry })
}

func TestHandlerMetricsEndWithTheirSubject(t *testing.T) {
	registry := prometheus.NewRegistry()
	run(t, 1, 1, func(t *testing.T, f *fixture) {
		handled := func() map[string]float64 {
			return testcluster.Series(t, registry, "stele_consumer_handled_total", "consumer_group", "topic")
		}
		f.createTopic("refunds", stele.TopicConfig{})
		f.write(3, 0)
		c := f.start(stele.ConsumerConfig{Topics: []string{"orders", "refunds"}}, func(context.Context, stele.ConsumerRecord, int) error { return nil })
		f.awaitLag(0)
		require.Equal(t, map[string]float64{"g orders": 3, "g refunds": 0}, handled())

		require.NoError(t, f.Current().DeleteTopic(f.Ctx, "refunds"))
		require.NotContains(t, handled(), "g refunds")

		_ = c.stop() // the cancellation
		require.Equal(t, map[string]float64{"g orders": 3}, handled(), "a scrape must still get the last counts")
		require.NoError(t, f.Current().DeleteGroup(f.Ctx, "g"))
		require.Empty(t, handled())
	}, func(c *stele.Config) { c.Metrics = registry })
}
